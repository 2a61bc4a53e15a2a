package link

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv6"
)

// gVisor repeats a lost SYN after a second. Gossip gives up on a connection soon after
// that, so Dial makes up to dialAttempts attempts, dialInterval apart.
const (
	dialAttempts = 4
	dialInterval = 250 * time.Millisecond
)

// A conn is a TCP connection whose addresses are those in gossip.
type conn struct {
	*gonet.TCPConn
	local, remote net.Addr
	closed        func()
}

func (s *Stack) newConn(c *gonet.TCPConn, remote netip.AddrPort, closed func()) *conn {
	return &conn{
		TCPConn: c,
		local:   net.TCPAddrFromAddrPort(s.local),
		remote:  net.TCPAddrFromAddrPort(remote),
		closed:  sync.OnceFunc(closed),
	}
}

// LocalAddr implements [net.Conn].
func (c *conn) LocalAddr() net.Addr { return c.local }

// RemoteAddr implements [net.Conn].
func (c *conn) RemoteAddr() net.Addr { return c.remote }

// Close implements [net.Conn].
func (c *conn) Close() error {
	c.closed()
	return c.TCPConn.Close()
}

// Accept waits for the next connection of another node. It returns an error after
// Close.
func (s *Stack) Accept() (net.Conn, error) {
	for {
		c, err := s.listener.Accept()
		if err != nil {
			return nil, err
		}
		select {
		case s.streams <- struct{}{}:
			return s.newConn(c.(*gonet.TCPConn), addrPort(c.RemoteAddr()), func() { <-s.streams }), nil
		default:
			c.Close()
		}
	}
}

// Dial connects to another node. It returns the first of several attempts that
// succeeds or is refused.
func (s *Stack) Dial(ctx context.Context, to netip.AddrPort) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type result struct {
		conn *gonet.TCPConn
		err  error
	}
	results := make(chan result)
	next := time.NewTimer(0)
	defer next.Stop()
	for attempts := 0; ; {
		select {
		case <-next.C:
			go func() {
				c, err := gonet.DialContextTCP(ctx, s.stack, toFull(to), ipv6.ProtocolNumber)
				select {
				case results <- result{c, err}:
				case <-ctx.Done():
					if err == nil {
						_ = c.Close()
					}
				}
			}()
			attempts++
			if attempts < dialAttempts {
				next.Reset(dialInterval)
			}
		case r := <-results:
			if r.err != nil {
				return nil, r.err
			}
			return s.newConn(r.conn, to, func() {}), nil
		case <-ctx.Done():
			return nil, &net.OpError{Op: "dial", Net: "tcp", Addr: net.TCPAddrFromAddrPort(to), Err: ctx.Err()}
		}
	}
}

// ReadFrom reads the next datagram of another node. It returns an error after Close.
func (s *Stack) ReadFrom(b []byte) (n int, from netip.AddrPort, err error) {
	n, addr, err := s.udp.ReadFrom(b)
	if err != nil {
		return 0, netip.AddrPort{}, err
	}
	return n, addrPort(addr), nil
}

// WriteTo sends a datagram to another node. Datagrams longer than MTU travel in
// fragments.
func (s *Stack) WriteTo(b []byte, to netip.AddrPort) error {
	_, err := s.udp.WriteTo(b, net.UDPAddrFromAddrPort(netip.AddrPortFrom(toInner(to.Addr()), to.Port())))
	return err
}
