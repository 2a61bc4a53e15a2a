package stacklink

import (
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/netstack/gvisorhooks"
)

func TestReceiveBufferShrinksDuringLoss(t *testing.T) {
	a, b := farHosts(t, "10.0.0.1", "10.0.0.2")
	client, server := connect(a, b)
	ep := b.endpointOf(server)
	ep.SocketOptions().SetReceiveBufferSize(TCPBufferDefault, true)
	var first atomic.Uint32
	dropFirst := func(segment encap.TCP) bool {
		first.CompareAndSwap(0, segment.Seq())
		return segment.Seq() == first.Load()
	}
	a.drop.Store(&dropFirst)
	const size, limit = 100 << 10, 4 << 10
	upload(t, client, size)
	eventually.Within(testTimeout).True(t, "segments wait behind the lost one", func() bool {
		ep.LockUser()
		defer ep.UnlockUser()
		return gvisorhooks.OutOfOrderUsed(ep) > limit
	})
	Budgeted(b.link, ep, new(waiter.Queue)).(*budgeted).receive.Limit(limit, false)
	a.drop.Store(nil)
	server.SetReadDeadline(time.Now().Add(testTimeout))
	if _, err := io.CopyN(io.Discard, server, 1); err != nil {
		t.Errorf("the lost segment does not arrive: %v", err)
	}
}

func TestStalledEndpointResetsBothEnds(t *testing.T) {
	a, b := farHosts(t, "10.0.0.1", "10.0.0.2")
	client, server := connect(a, b)
	Budgeted(b.link, b.endpointOf(server), new(waiter.Queue)).(*budgeted).send.Reset()
	for want, end := range map[string]io.Reader{"reset": client, "aborted": server} {
		if _, err := end.Read(make([]byte, 1)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("an end reads %v, want %s", err, want)
		}
	}
}

func TestSendQueueYieldsWhileMemoryIsShort(t *testing.T) {
	var q sendQueue
	for _, short := range []bool{true, false} {
		budget.SetMemoryShort(short)
		if q.Limit(FirstSendBuffer, false); (q.allowed.Load() < FirstSendBuffer) != short {
			t.Errorf("memory is short: %v; the queue has %d bytes", short, q.allowed.Load())
		}
	}
}

// A tunedEndpoint enlarges its receive buffer after a read, as gVisor does for a fast reader.
type tunedEndpoint struct{ tcpip.Endpoint }

func (e tunedEndpoint) ModerateRecvBuf(int) {
	e.SocketOptions().SetReceiveBufferSize(TCPBufferMax, false)
}

// gVisor announces the window of an enlarged buffer at once. If the buffer then shrinks, it drops data within that window.
func TestEnlargedReceiveBufferStays(t *testing.T) {
	s := stack.New(stack.Options{
		NetworkProtocols:   []stack.NetworkProtocolFactory{ipv4.NewProtocol},
		TransportProtocols: []stack.TransportProtocolFactory{tcp.NewProtocol},
	})
	defer s.Destroy()
	inner, err := s.NewEndpoint(tcp.ProtocolNumber, ipv4.ProtocolNumber, new(waiter.Queue))
	if err != nil {
		t.Fatal(err)
	}
	ep := Budgeted(NewLink(testMTU, nil), tunedEndpoint{inner}, new(waiter.Queue))
	defer ep.Close()
	ExpectLateReads(ep)
	ep.ModerateRecvBuf(TCPBufferDefault)
	if size := ep.SocketOptions().GetReceiveBufferSize(); size != TCPBufferMax {
		t.Errorf("the buffer has %d bytes, want the %d for which gVisor has announced a window", size, TCPBufferMax)
	}
}
