package userstack

import (
	"bytes"
	"net"
	"net/netip"
	"syscall"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/udp"

	"github.com/ovnd/ovnd/internal/udp/datagram"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// A UDPConn is a UDP socket. Its methods are like those of [net.UDPConn].
type UDPConn struct{ *socket }

func (s *Stack) dialUDP(to netip.AddrPort) (*UDPConn, error) {
	k, err := s.newSocket("udp", udp.ProtocolNumber)
	if err != nil {
		return nil, err
	}
	if terr := k.ep.Connect(stacklink.ToFull(to)); terr != nil {
		k.abort()
		return nil, syscallError("connect", terr)
	}
	k.setAddrs(to)
	return &UDPConn{k}, nil
}

// ListenPacket receives UDP datagrams at a port; 0 chooses a free one. The error is a
// *net.OpError.
func (s *Stack) ListenPacket(port uint16) (*UDPConn, error) {
	k, err := s.newSocket("udp", udp.ProtocolNumber)
	if err == nil {
		err = k.bind(port)
		if err == nil {
			return &UDPConn{k}, nil
		}
		k.abort()
	}
	return nil, &net.OpError{Op: "listen", Net: "udp", Addr: stacklink.NetAddr("udp", netip.AddrPortFrom(s.addr, port)), Err: err}
}

// Redirect connects the socket to another peer. It keeps its port, and RemoteAddr stays the same.
func (c *UDPConn) Redirect(to netip.AddrPort) error {
	if terr := c.ep.Connect(stacklink.ToFull(to)); terr != nil {
		return c.opError("write", syscallError("connect", terr))
	}
	_ = c.ep.LastError() // discards ICMP errors of the previous peer
	return nil
}

// WhenRefused makes each ICMP error "port unreachable" for the socket call f, which must not block. gVisor reports
// such errors only to connected sockets, and only at their next call.
func (c *UDPConn) WhenRefused(f func(peer netip.AddrPort)) { c.onRefusal.Store(&f) }

// reportRefusal calls the function of [UDPConn.WhenRefused] if a packet is such an error.
func (s *Stack) reportRefusal(packet []byte) {
	from, to, ok := stacklink.RefusedDatagram(packet)
	if !ok {
		return
	}
	id := stack.TransportEndpointID{
		LocalAddress: stacklink.ToAddr(from.Addr()), LocalPort: from.Port(), RemoteAddress: stacklink.ToAddr(to.Addr()), RemotePort: to.Port(),
	}
	ep, _ := s.stack.FindTransportEndpoint(stacklink.ProtocolOf(s.addr), udp.ProtocolNumber, id, stacklink.NIC).(tcpip.Endpoint)
	s.mu.Lock()
	k := s.sockets[ep]
	s.mu.Unlock()
	if k != nil && k.onRefusal.Load() != nil {
		(*k.onRefusal.Load())(to)
	}
}

// End hands the flow of a connected socket over to a relay, which then moves its datagrams in batches, with their DSCP
// and ECN. The End owns c, which only keeps the port. End returns nil if the relay has to use c itself.
func (c *UDPConn) End() datagram.End {
	if end := c.Flow(); end != nil {
		return end
	}
	return nil
}

// Flow is like End, but returns the concrete type.
func (c *UDPConn) Flow() *stacklink.UDPConn {
	remote, terr := c.ep.GetRemoteAddress()
	if terr != nil || addrPortOf(remote).Addr() == c.stack.addr { // only gVisor has a loopback
		return nil
	}
	flow, err := c.stack.udp.Dial(c.local.(*net.UDPAddr).AddrPort(), addrPortOf(remote))
	if err != nil {
		return nil
	}
	const discardPort = 9
	_ = c.Redirect(netip.AddrPortFrom(c.stack.addr, discardPort)) // or gVisor would keep the peer's reassembled datagrams for c
	flow.WhenClosed(func() { _ = c.Close() })
	return flow
}

// Read implements [net.Conn].
func (c *UDPConn) Read(b []byte) (int, error) {
	n, _, err := c.ReadFromUDPAddrPort(b)
	return n, err
}

// ReadFrom implements [net.PacketConn].
func (c *UDPConn) ReadFrom(b []byte) (int, net.Addr, error) {
	n, from, err := c.ReadFromUDPAddrPort(b)
	if err != nil {
		return 0, nil, err
	}
	return n, net.UDPAddrFromAddrPort(from), nil
}

// ReadFromUDPAddrPort reads one datagram. It discards the bytes that do not fit into b.
func (c *UDPConn) ReadFromUDPAddrPort(b []byte) (int, netip.AddrPort, error) {
	c.reading.turn.Lock()
	defer c.reading.turn.Unlock()
	var result tcpip.ReadResult
	dst := tcpip.SliceWriter(b)
	terr, err := c.retry(&c.reading, func() (terr tcpip.Error) {
		result, terr = c.ep.Read(&dst, tcpip.ReadOptions{NeedRemoteAddr: true})
		return terr
	})
	if _, empty := terr.(*tcpip.ErrBadBuffer); err == nil && terr != nil && !empty {
		err = syscallError("read", terr)
	}
	if err != nil {
		return 0, netip.AddrPort{}, c.opError("read", err)
	}
	return result.Count, addrPortOf(result.RemoteAddr), nil
}

// Write implements [net.Conn].
func (c *UDPConn) Write(b []byte) (int, error) {
	if err := c.write(b, nil); err != nil {
		return 0, c.opError("write", err)
	}
	return len(b), nil
}

// WriteTo implements [net.PacketConn].
func (c *UDPConn) WriteTo(b []byte, addr net.Addr) (int, error) {
	to, ok := addr.(*net.UDPAddr)
	if !ok || to == nil {
		return 0, &net.OpError{Op: "write", Net: c.network, Source: c.local, Addr: addr, Err: syscall.EINVAL}
	}
	return c.WriteToUDPAddrPort(b, to.AddrPort())
}

// WriteToUDPAddrPort sends one datagram, in fragments if it exceeds the MTU.
func (c *UDPConn) WriteToUDPAddrPort(b []byte, to netip.AddrPort) (int, error) {
	var err error
	to = netip.AddrPortFrom(to.Addr().Unmap(), to.Port())
	switch {
	case c.remote != nil:
		err = net.ErrWriteToConnected
	case !to.Addr().Is4():
		err = syscallError("write", &tcpip.ErrNetworkUnreachable{})
	default:
		full := stacklink.ToFull(to)
		err = c.write(b, &full)
	}
	if err != nil {
		return 0, &net.OpError{Op: "write", Net: c.network, Source: c.local, Addr: net.UDPAddrFromAddrPort(to), Err: err}
	}
	return len(b), nil
}

func (c *UDPConn) write(b []byte, to *tcpip.FullAddress) error {
	c.writing.turn.Lock()
	defer c.writing.turn.Unlock()
	terr, err := c.retry(&c.writing, func() tcpip.Error {
		_, terr := c.ep.Write(bytes.NewReader(b), tcpip.WriteOptions{To: to})
		return terr
	})
	if err == nil && terr != nil {
		return syscallError("write", terr)
	}
	return err
}
