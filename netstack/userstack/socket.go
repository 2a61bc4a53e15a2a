package userstack

import (
	"context"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// A socket adds blocking, deadlines and closing to an endpoint of gVisor. gVisor's own adapter,
// gonet, reports errors as text, and returns neither net.ErrClosed nor os.ErrDeadlineExceeded.
type socket struct {
	stack         *Stack
	ep            tcpip.Endpoint
	key           tcpip.Endpoint // in Stack.sockets: ep as gVisor knows it
	network       string         // "tcp" or "udp"
	local, remote net.Addr       // remote is nil without a peer
	reading       direction
	writing       direction
	onRefusal     atomic.Pointer[func(peer netip.AddrPort)] // see [UDPConn.WhenRefused]

	closing sync.Once
	closed  chan struct{}
	cause   error // set before closed is closed
}

// A direction is the state of a socket's reads, or of its writes.
type direction struct {
	entry    waiter.Entry
	ready    chan struct{}
	deadline deadline

	turn sync.Mutex // held during a call, so that one goroutine at a time waits for ready
}

func (d *direction) register(queue *waiter.Queue, events waiter.EventMask) {
	d.entry, d.ready = waiter.NewChannelEntry(events | waiter.EventErr | waiter.EventHUp)
	queue.EventRegister(&d.entry)
}

// newSocket returns a socket that is neither bound nor connected.
func (s *Stack) newSocket(network string, protocol tcpip.TransportProtocolNumber) (*socket, error) {
	queue := &waiter.Queue{}
	ep, err := s.stack.NewEndpoint(protocol, ipv4.ProtocolNumber, queue)
	if err != nil {
		return nil, syscallError("socket", err)
	}
	return s.adopt(network, ep, queue)
}

// adopt returns the socket for ep, whose events go to queue. If the stack is closed, it aborts ep.
func (s *Stack) adopt(network string, ep tcpip.Endpoint, queue *waiter.Queue) (*socket, error) {
	k := &socket{stack: s, ep: ep, key: ep, network: network, closed: make(chan struct{})}
	if network == "udp" {
		stacklink.AllowFragments(ep)
	} else {
		k.ep = stacklink.Budgeted(s.link, ep, queue)
	}
	k.reading.register(queue, waiter.ReadableEvents)
	k.writing.register(queue, waiter.WritableEvents)
	s.mu.Lock()
	cause := context.Cause(s.ctx)
	if cause == nil {
		s.sockets[ep] = k
	}
	s.mu.Unlock()
	if cause != nil {
		ep.Abort()
		return nil, cause
	}
	return k, nil
}

// bind gives the socket a port; 0 chooses a free one.
func (k *socket) bind(port uint16) error {
	if err := k.ep.Bind(stacklink.ToFull(netip.AddrPortFrom(k.stack.addr, port))); err != nil {
		return syscallError("bind", err)
	}
	k.setAddrs(netip.AddrPort{})
	return nil
}

// setAddrs records the socket's addresses. gVisor forgets them when a connection ends.
func (k *socket) setAddrs(remote netip.AddrPort) {
	local, _ := k.ep.GetLocalAddress() // never fails
	k.local = stacklink.NetAddr(k.network, netip.AddrPortFrom(k.stack.addr, local.Port))
	if remote.IsValid() {
		k.remote = stacklink.NetAddr(k.network, remote)
	}
}

func addrPortOf(a tcpip.FullAddress) netip.AddrPort {
	return netip.AddrPortFrom(stacklink.FromAddr(a.Addr), a.Port)
}

// closeCause returns why the socket is closed, or nil.
func (k *socket) closeCause() error {
	select {
	case <-k.closed:
		return k.cause
	default:
		return nil
	}
}

// check returns an error if the socket is closed or the deadline of d has passed.
func (k *socket) check(d *direction) error {
	if err := k.closeCause(); err != nil {
		return err
	}
	if d.deadline.passed.Load() {
		return os.ErrDeadlineExceeded
	}
	return nil
}

// wait blocks until the endpoint may be ready, the deadline of d passes, or the socket is closed.
// The caller has the turn of d, and calls check next.
func (k *socket) wait(d *direction) {
	select {
	case <-d.ready:
	case <-k.closed:
	}
}

var _ budget.ReadWaiter = (*socket)(nil)

// WaitRead implements [budget.ReadWaiter].
func (k *socket) WaitRead() {
	k.reading.turn.Lock()
	defer k.reading.turn.Unlock()
	for k.check(&k.reading) == nil && k.ep.Readiness(waiter.ReadableEvents|waiter.EventErr|waiter.EventHUp) == 0 {
		k.wait(&k.reading)
	}
}

// retry calls try until it does not block. It returns the error of check, or the last error of try.
// The caller has the turn of d.
func (k *socket) retry(d *direction, try func() tcpip.Error) (tcpip.Error, error) {
	for {
		if err := k.check(d); err != nil {
			return nil, err
		}
		terr := try()
		if terr == nil {
			return nil, nil
		}
		if _, blocks := terr.(*tcpip.ErrWouldBlock); !blocks {
			return terr, k.closeCause()
		}
		k.wait(d)
	}
}

func (k *socket) opError(op string, err error) error {
	if k.remote == nil {
		return &net.OpError{Op: op, Net: k.network, Addr: k.local, Err: err}
	}
	return &net.OpError{Op: op, Net: k.network, Source: k.local, Addr: k.remote, Err: err}
}

// end closes the socket by calling how. The socket's methods return cause from now on. end returns false if the
// socket was closed before.
func (k *socket) end(cause error, how func()) (ended bool) {
	k.closing.Do(func() {
		ended = true
		k.cause = cause
		close(k.closed)
		k.reading.deadline.set(time.Time{}, nil)
		k.writing.deadline.set(time.Time{}, nil)
		how()
		k.stack.mu.Lock()
		defer k.stack.mu.Unlock()
		delete(k.stack.sockets, k.key)
	})
	return ended
}

// Close closes the socket. Blocked calls return [net.ErrClosed].
func (k *socket) Close() error {
	if !k.end(net.ErrClosed, k.ep.Close) {
		return k.opError("close", net.ErrClosed)
	}
	return nil
}

// abort closes the socket, and resets its connection.
func (k *socket) abort() { k.end(net.ErrClosed, k.ep.Abort) }

// LocalAddr implements [net.Conn].
func (k *socket) LocalAddr() net.Addr { return k.local }

// RemoteAddr implements [net.Conn].
func (k *socket) RemoteAddr() net.Addr { return k.remote }

// SetDeadline implements [net.Conn].
func (k *socket) SetDeadline(t time.Time) error {
	if err := k.SetReadDeadline(t); err != nil {
		return err
	}
	return k.SetWriteDeadline(t)
}

// SetReadDeadline implements [net.Conn].
func (k *socket) SetReadDeadline(t time.Time) error { return k.setDeadline(&k.reading, t) }

// SetWriteDeadline implements [net.Conn].
func (k *socket) SetWriteDeadline(t time.Time) error { return k.setDeadline(&k.writing, t) }

func (k *socket) setDeadline(d *direction, t time.Time) error {
	if err := k.closeCause(); err != nil {
		return k.opError("set", err)
	}
	d.deadline.set(t, d.ready)
	return nil
}
