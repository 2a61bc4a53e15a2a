package userstack

import (
	"bytes"
	"context"
	"io"
	"net"
	"net/netip"
	"sync/atomic"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/tcp/splice"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// backlog is the number of connections that wait for Accept, as Linux's somaxconn.
const backlog = 4096

// DialContext connects from the stack's address. network is "tcp" or "udp". The error is a
// *net.OpError. Without an answer or a deadline, it wraps ETIMEDOUT after 31 s.
func (s *Stack) DialContext(ctx context.Context, network string, to netip.AddrPort) (net.Conn, error) {
	var c net.Conn
	var err error
	to = netip.AddrPortFrom(to.Addr().Unmap(), to.Port())
	switch {
	case ctx.Err() != nil:
		err = ContextError(ctx)
	case !to.Addr().Is4():
		err = syscallError("connect", &tcpip.ErrNetworkUnreachable{})
	case network == "tcp":
		c, err = s.dialTCP(ctx, to)
	case network == "udp":
		c, err = s.dialUDP(to)
	default:
		err = net.UnknownNetworkError(network)
	}
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Addr: stacklink.NetAddr(network, to), Err: err}
	}
	return c, nil
}

func (s *Stack) dialTCP(ctx context.Context, to netip.AddrPort) (*TCPConn, error) {
	k, err := s.newSocket("tcp", tcp.ProtocolNumber)
	if err != nil {
		return nil, err
	}
	if err := k.handshake(ctx, to); err != nil {
		k.abort()
		return nil, err
	}
	stacklink.ExpectLateReads(k.ep)
	return newTCPConn(k, to), nil
}

func (k *socket) handshake(ctx context.Context, to netip.AddrPort) error {
	terr := k.ep.Connect(stacklink.ToFull(to))
	if _, started := terr.(*tcpip.ErrConnectStarted); started {
		select {
		case <-k.writing.ready:
			terr = k.ep.LastError()
		case <-k.closed:
		case <-ctx.Done():
			return ContextError(ctx)
		}
	}
	if err := k.closeCause(); err != nil || terr == nil {
		return err
	}
	return syscallError("connect", terr)
}

// A TCPConn is a TCP connection. Its methods are like those of [net.TCPConn].
type TCPConn struct {
	*socket
	failure atomic.Pointer[tcpip.Error] // why the connection broke; gVisor reports the error to only one call

	dst tcpip.SliceWriter // belongs to the read that has the turn
	src bytes.Reader      // belongs to the write that has the turn
}

func newTCPConn(k *socket, remote netip.AddrPort) *TCPConn {
	k.setAddrs(remote)
	stacklink.SetKeepAlive(k.ep, keepAlive)
	return &TCPConn{socket: k}
}

// Read implements [net.Conn].
func (c *TCPConn) Read(b []byte) (int, error) {
	c.reading.turn.Lock()
	defer c.reading.turn.Unlock()
	var result tcpip.ReadResult
	c.dst = b
	terr, err := c.retry(&c.reading, func() (terr tcpip.Error) {
		if len(b) > 0 {
			result, terr = c.ep.Read(&c.dst, tcpip.ReadOptions{})
		}
		return terr
	})
	c.dst = nil
	switch {
	case err != nil:
		return 0, c.opError("read", err)
	case terr != nil:
		return 0, c.readError(terr)
	}
	c.ep.ModerateRecvBuf(result.Count)
	return result.Count, nil
}

// readError returns io.EOF only for an orderly end. After a write has taken the error of a broken
// connection, gVisor would report such an end, and a proxy would pass truncated data as complete.
func (c *TCPConn) readError(terr tcpip.Error) error {
	if _, end := terr.(*tcpip.ErrClosedForReceive); !end {
		c.failure.CompareAndSwap(nil, &terr)
		return c.opError("read", syscallError("read", terr))
	}
	if tcp.EndpointState(c.ep.State()) != tcp.StateError {
		return io.EOF
	}
	if failure := c.failure.Load(); failure != nil {
		return c.opError("read", syscallError("read", *failure))
	}
	return c.opError("read", syscallError("read", &tcpip.ErrConnectionReset{}))
}

// Write implements [net.Conn].
func (c *TCPConn) Write(b []byte) (int, error) {
	c.writing.turn.Lock()
	defer c.writing.turn.Unlock()
	defer c.src.Reset(nil)
	written := 0
	for {
		terr, err := c.retry(&c.writing, func() tcpip.Error {
			c.src.Reset(b[written:])
			n, terr := c.ep.Write(&c.src, tcpip.WriteOptions{})
			written += int(n)
			return terr
		})
		switch {
		case err != nil:
			return written, c.opError("write", err)
		case terr != nil:
			return written, c.writeError(terr)
		case written == len(b):
			return written, nil
		}
	}
}

func (c *TCPConn) writeError(terr tcpip.Error) error {
	if _, closed := terr.(*tcpip.ErrClosedForSend); !closed {
		c.failure.CompareAndSwap(nil, &terr)
	}
	return c.opError("write", syscallError("write", terr))
}

// CloseRead shuts down the reading side.
func (c *TCPConn) CloseRead() error { return c.shutdown(tcpip.ShutdownRead) }

// CloseWrite shuts down the writing side (half-close).
func (c *TCPConn) CloseWrite() error { return c.shutdown(tcpip.ShutdownWrite) }

func (c *TCPConn) shutdown(flags tcpip.ShutdownFlags) error {
	if err := c.closeCause(); err != nil {
		return c.opError("close", err)
	}
	if terr := c.ep.Shutdown(flags); terr != nil {
		return c.opError("close", syscallError("shutdown", terr))
	}
	return nil
}

// SetLinger with 0 makes Close discard unsent data and reset the connection. With other values
// Close returns at once, and the data is sent in the background.
func (c *TCPConn) SetLinger(seconds int) error {
	if err := c.closeCause(); err != nil {
		return c.opError("set", err)
	}
	c.ep.SocketOptions().SetLinger(tcpip.LingerOption{Enabled: seconds >= 0, Timeout: time.Duration(seconds) * time.Second})
	return nil
}

// Reset closes the connection with a RST, and discards unsent data.
func (c *TCPConn) Reset() { c.abort() }

// Status is for package splice.
func (c *TCPConn) Status() splice.Status { return stacklink.StatusOf(c.ep) }

// Listen accepts TCP connections to a port; 0 chooses a free one. The error is a *net.OpError.
func (s *Stack) Listen(port uint16) (net.Listener, error) {
	k, err := s.newSocket("tcp", tcp.ProtocolNumber)
	if err == nil {
		err = k.listen(port)
	}
	if err != nil {
		return nil, &net.OpError{Op: "listen", Net: "tcp", Addr: stacklink.NetAddr("tcp", netip.AddrPortFrom(s.addr, port)), Err: err}
	}
	return &listener{k}, nil
}

// listen closes the socket if it fails.
func (k *socket) listen(port uint16) error {
	k.ep.SocketOptions().SetReuseAddress(true) // connections of an earlier listener may remain
	if err := k.bind(port); err != nil {
		k.abort()
		return err
	}
	if terr := k.ep.Listen(backlog); terr != nil {
		k.abort()
		return syscallError("listen", terr)
	}
	return nil
}

type listener struct{ *socket }

// Addr implements [net.Listener].
func (l *listener) Addr() net.Addr { return l.local }

// Accept implements [net.Listener]. It observes the read deadline, and resets clients while memory is short.
func (l *listener) Accept() (net.Conn, error) {
	l.reading.turn.Lock()
	defer l.reading.turn.Unlock()
	var (
		ep    tcpip.Endpoint
		queue *waiter.Queue
		peer  tcpip.FullAddress
	)
	terr, err := l.retry(&l.reading, func() (terr tcpip.Error) {
		for {
			ep, queue, terr = l.ep.Accept(&peer)
			if terr != nil || budget.Proxy.AdmitMemory() == nil {
				return terr
			}
			ep.Abort()
		}
	})
	if err == nil && terr != nil {
		err = syscallError("accept", terr)
	}
	if err != nil {
		return nil, l.opError("accept", err)
	}
	k, err := l.stack.adopt("tcp", ep, queue)
	if err != nil {
		return nil, l.opError("accept", err)
	}
	stacklink.ExpectLateReads(k.ep)
	return newTCPConn(k, addrPortOf(peer)), nil
}
