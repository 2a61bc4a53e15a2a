package netstack

import (
	"errors"
	"io"
	"net"
	"sync"
	"syscall"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/ovnd/ovnd/internal/netutil/lazyread"
	"github.com/ovnd/ovnd/internal/stacklink"
)

// A stackConn is one end of a TCP connection in a stack, as a net.Conn.
type stackConn struct {
	net.Conn // uses ep and queue
	ep       tcpip.Endpoint
	queue    *waiter.Queue
	closing  sync.Once
	closed   func() // called once, after Close or Reset; may be nil
}

func newStreamConn(ep tcpip.Endpoint, queue *waiter.Queue, closed func()) *stackConn {
	return &stackConn{Conn: gonet.NewTCPConn(queue, ep), ep: ep, queue: queue, closed: closed}
}

var _ lazyread.Waiter = (*stackConn)(nil)

// Read implements [net.Conn]. It returns io.EOF only for an orderly end; see readEndpoint.
func (c *stackConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if errors.Is(err, io.EOF) && broken(c.ep) {
		err = syscall.ECONNRESET
	}
	return n, err
}

// WaitRead implements [lazyread.Waiter].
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
		how()
		if c.closed != nil {
			c.closed()
		}
	})
}
