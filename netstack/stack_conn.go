package netstack

import (
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/tcp/splice"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// A stackConn is one end of a TCP connection in a stack, as a net.Conn.
type stackConn struct {
	net.Conn            // uses ep and queue
	loop     *eventLoop // of its stack
	ep       tcpip.Endpoint
	queue    *waiter.Queue
	closing  sync.Once
	ended    atomic.Bool // by Close or Reset
	closed   func()      // called once, after Close or Reset; may be nil
}

func newStreamConn(loop *eventLoop, ep tcpip.Endpoint, queue *waiter.Queue, closed func()) *stackConn {
	return &stackConn{Conn: gonet.NewTCPConn(queue, ep), loop: loop, ep: ep, queue: queue, closed: closed}
}

// key returns the connection's addresses, also after a reset.
func (c *stackConn) key() connection {
	remote, local := clientOf(c.ep.Info().(*stack.TransportEndpointInfo).ID)
	return connection{local, remote}
}

var _ budget.ReadWaiter = (*stackConn)(nil)

// Read implements [net.Conn].
func (c *stackConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	return n, c.readError(err)
}

// readError returns io.EOF only for an orderly end. gVisor reports one also after a reset (see readEndpoint), and after
// it has discarded the unread data of a closed endpoint.
func (c *stackConn) readError(err error) error {
	switch {
	case !errors.Is(err, io.EOF):
	case c.ended.Load():
		return net.ErrClosed
	case broken(c.ep):
		return syscall.ECONNRESET
	}
	return err
}

// SetLinger with 0 makes Close reset the connection.
func (c *stackConn) SetLinger(seconds int) error {
	c.ep.SocketOptions().SetLinger(tcpip.LingerOption{Enabled: seconds >= 0, Timeout: time.Duration(seconds) * time.Second})
	return nil
}

// Status is for package splice.
func (c *stackConn) Status() splice.Status { return stacklink.StatusOf(c.ep) }

// WaitRead implements [budget.ReadWaiter].
func (c *stackConn) WaitRead() {
	if c.ep.Readiness(readEvents) != 0 {
		return
	}
	entry, ready := waiter.NewChannelEntry(readEvents)
	c.queue.EventRegister(&entry)
	defer c.queue.EventUnregister(&entry)
	if c.ep.Readiness(readEvents) == 0 {
		<-ready // also when the endpoint is closed
	}
}

// CloseWrite closes the connection for writing (half-close).
func (c *stackConn) CloseWrite() error { return stacklink.ToError(c.ep.Shutdown(tcpip.ShutdownWrite)) }

// Close closes the connection. Further calls do nothing.
func (c *stackConn) Close() error {
	c.end(c.ep.Close)
	return nil
}

// Reset resets the connection, for package splice.
func (c *stackConn) Reset() { c.reset() }

func (c *stackConn) reset() { c.end(c.ep.Abort) }

func (c *stackConn) end(how func()) {
	c.closing.Do(func() {
		c.ended.Store(true)
		how()
		if c.closed != nil {
			c.closed()
		}
	})
}
