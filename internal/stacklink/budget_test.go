package stacklink

import (
	"testing"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/waiter"
)

func TestGVisorCountsItsSendBuffer(t *testing.T) {
	if sendBufferUsed == nil {
		t.Error("tcp.Endpoint has no field sndQueueInfo.SndBufUsed: the budget takes all send buffers for full")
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
	ep := Budgeted(tunedEndpoint{inner})
	defer ep.Close()
	ExpectLateReads(ep)
	ep.ModerateRecvBuf(TCPBufferDefault)
	if size := ep.SocketOptions().GetReceiveBufferSize(); size != TCPBufferMax {
		t.Errorf("the buffer has %d bytes, want the %d for which gVisor has announced a window", size, TCPBufferMax)
	}
}
