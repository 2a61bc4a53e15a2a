package stacklink

import (
	"encoding/binary"
	"io"
	"net"
	"net/netip"
	"testing"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// endpointOf returns gVisor's end of a connection of h.
func (h *host) endpointOf(c *gonet.TCPConn) *tcp.Endpoint {
	addr := func(a net.Addr) netip.AddrPort { return a.(*net.TCPAddr).AddrPort() }
	return connection{addr(c.LocalAddr()), addr(c.RemoteAddr())}.endpoint(h.stack)
}

func infoOf(ep *tcp.Endpoint) (info tcpip.TCPInfoOption) {
	ep.GetSockOpt(&info)
	return info
}

// upload writes size bytes in the background.
func upload(t *testing.T, c *gonet.TCPConn, size int) {
	go c.Write(make([]byte, size))
	t.Cleanup(func() { c.Close() })
}

// awaitSlowStart waits until gVisor's window can grow quickly again.
func awaitSlowStart(t *testing.T, ep *tcp.Endpoint) {
	t.Helper()
	eventually.Within(testTimeout).True(t, "a high slow start threshold", func() bool { return infoOf(ep).SndSsthresh > 1000 })
}

func TestZeroWindowIsNoCongestion(t *testing.T) {
	for _, name := range []string{"open", "half-closed", "without a sender"} {
		t.Run(name, func(t *testing.T) {
			a, b := farHosts(t, "10.0.0.1", "10.0.0.2")
			client, server := connect(a, b)
			switch name {
			case "half-closed":
				server.CloseWrite()
				must(io.ReadAll(client))
			case "without a sender":
				a.link.senders.removeAll()
			}
			b.endpointOf(server).SocketOptions().SetReceiveBufferSize(64<<10, true)
			const size = 2 << 20
			upload(t, client, size)
			eventually.Within(testTimeout).True(t, "two window probes", func() bool { return a.stack.Stats().TCP.Timeouts.Value() >= 2 })
			awaitSlowStart(t, a.endpointOf(client))
			must(io.CopyN(io.Discard, server, size))
		})
	}
}

func TestOutageOfHalfClosedConnection(t *testing.T) {
	a, b := farHosts(t, "10.0.0.1", "10.0.0.2")
	client, server := connect(a, b)
	server.CloseWrite()
	must(io.ReadAll(client))
	count := 0
	drop := func(encap.TCP) bool {
		count++
		return count > 30 && a.stack.Stats().TCP.Timeouts.Value() < 2
	}
	a.drop.Store(&drop)
	upload(t, client, 200<<10)
	must(io.CopyN(io.Discard, server, 200<<10))
	awaitSlowStart(t, a.endpointOf(client))
}

// The ACKs that a suspended process finds in its socket echo old timestamps.
func TestSuspensionDoesNotRaiseTimeout(t *testing.T) {
	a, b := farHosts(t, "10.0.0.1", "10.0.0.2")
	client, server := connect(a, b)
	const suspension = time.Hour
	age := func(segment encap.TCP) bool {
		echo := segment[tsValOffset+4:]
		was := binary.BigEndian.Uint32(echo)
		addToTimestamp(echo, -int32(suspension.Milliseconds()))
		now := binary.BigEndian.Uint32(echo)
		sum := uint64(^segment.Checksum()) + uint64(^was) + uint64(now) // RFC 1624
		for sum > 0xffff {
			sum = sum>>16 + sum&0xffff
		}
		segment.SetChecksum(^uint16(sum))
		return false
	}
	b.drop.Store(&age)
	upload(t, client, 100<<10)
	must(io.CopyN(io.Discard, server, 100<<10))
	if rto := infoOf(a.endpointOf(client)).RTO; rto > testTimeout {
		t.Errorf("gVisor's retransmission timeout is %v", rto)
	}
}
