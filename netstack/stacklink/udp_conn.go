package stacklink

import (
	"bytes"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/internal/udp/datagram"
)

const (
	// FirstPort is the first port that a stack chooses for its own connections. A balancer's NAT has the lower ones.
	FirstPort = clientaddr.FirstOptionPort
	// maxUnread limits the bytes that wait for Read. A datagram counts as at least minUnread.
	maxUnread, minUnread = 256 << 10, 256
)

// A Reply is the reaction of a peer to the datagrams of a flow.
type Reply uint32

// The kinds of replies.
const (
	NoReply Reply = iota
	Answer        // a datagram
	Refusal       // the ICMP error "port unreachable"
)

// A UDPConn is a connected UDP socket of a stack. It is a [datagram.End] for relays, and a [net.Conn] for others.
type UDPConn struct {
	udpRoute
	// Moves reports whether the flow has to go to another peer. It may be nil, and is set before the first datagram.
	Moves func(last Reply) bool
	last  atomic.Uint32 // a Reply

	mu       sync.Mutex
	listener datagram.Listener // nil: datagrams and errors wait for Read
	unread   []datagram.Run
	bytes    int           // of unread
	err      error         // for the next Read or Write
	changed  chan struct{} // closed when a waiting Read has to look again; nil: none waits
	deadline time.Time
	closed   bool
	onClose  func() // may be nil
	onAnswer func() // may be nil
}

// Dial returns a connection between two addresses. If the local port is 0, or has a connection to that peer,
// it chooses another one.
func (u *UDP) Dial(local, remote netip.AddrPort) (*UDPConn, error) {
	const tries = 128 // at most 70 % of the ports are taken: see udpflow.MaxFlows
	if local.Addr().Is4() != remote.Addr().Is4() {
		return nil, syscall.ENETUNREACH
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.conns == nil {
		return nil, net.ErrClosed
	}
	for range tries {
		if key := (ends{local, remote}); local.Port() != 0 && u.conns[key] == nil {
			u.conns[key] = &UDPConn{udp: u, ends: key}
			return u.conns[key], nil
		}
		local = netip.AddrPortFrom(local.Addr(), uint16(FirstPort+rand.IntN(1<<16-FirstPort)))
	}
	return nil, syscall.EADDRINUSE
}

// NameClient makes each datagram name the client of a published port, unless that is zero. Call it before the first
// datagram. The connection must be one of IPv4.
func (c *UDPConn) NameClient(client netip.AddrPort) { c.option = clientaddr.NewOption(client) }

// End returns c, for [datagram.EndOf].
func (c *UDPConn) End() datagram.End { return c }

// ShouldMove calls Moves.
func (c *UDPConn) ShouldMove() bool { return c.Moves != nil && c.Moves(Reply(c.last.Load())) }

// WhenAnswered makes the peer's first datagram call f, which must not use c. If that has arrived, it calls f now.
func (c *UDPConn) WhenAnswered(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.onAnswer = f; Reply(c.last.Load()) == Answer {
		f()
	}
}

// Listen implements [datagram.End]. A later call replaces the listener.
func (c *UDPConn) Listen(l datagram.Listener) {
	c.mu.Lock()
	unread, closed := c.unread, c.closed
	c.listener, c.unread, c.bytes = l, nil, 0
	c.mu.Unlock()
	for _, r := range unread {
		datagram.Deliver(l, r)
	}
	if closed {
		l.Fail(net.ErrClosed)
	}
}

// Receive implements [datagram.Receiver], for the peer's datagrams.
func (c *UDPConn) Receive(out *datagram.Batch, run datagram.Run) {
	c.mu.Lock()
	if Reply(c.last.Swap(uint32(Answer))) != Answer && c.onAnswer != nil {
		c.onAnswer()
	}
	if l := c.listener; l != nil {
		c.mu.Unlock()
		l.Receive(out, run)
		return
	}
	defer c.mu.Unlock()
	for r := range run.Split(1) {
		if c.bytes >= maxUnread {
			c.udp.overflow.Add(1)
			continue
		}
		r.Data = bytes.Clone(r.Data)
		c.unread, c.bytes = append(c.unread, r), c.bytes+max(len(r.Data), minUnread)
	}
	c.wakeLocked()
}

// refused records that the peer's port is closed. c may be nil.
func (c *UDPConn) refused() {
	if c != nil {
		c.last.Store(uint32(Refusal))
		c.fail(syscall.ECONNREFUSED)
	}
}

// fail passes an error on.
func (c *UDPConn) fail(err error) {
	c.mu.Lock()
	l := c.listener
	c.err = err
	c.wakeLocked()
	c.mu.Unlock()
	if l != nil {
		l.Fail(err)
	}
}

func (c *UDPConn) wakeLocked() {
	if c.changed != nil {
		close(c.changed)
		c.changed = nil
	}
}

// Read implements [net.Conn].
func (c *UDPConn) Read(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for {
		var timeout <-chan time.Time
		if !c.deadline.IsZero() {
			timeout = time.After(time.Until(c.deadline))
		}
		switch err := c.err; {
		case c.closed:
			return 0, c.opError("read", net.ErrClosed)
		case timeout != nil && !time.Now().Before(c.deadline):
			return 0, c.opError("read", os.ErrDeadlineExceeded)
		case err != nil:
			c.err = nil
			return 0, c.opError("read", err)
		case len(c.unread) > 0:
			data := c.unread[0].Data
			c.unread, c.bytes = c.unread[1:], c.bytes-max(len(data), minUnread)
			return copy(b, data), nil
		case c.changed == nil:
			c.changed = make(chan struct{})
		}
		changed := c.changed
		c.mu.Unlock()
		select {
		case <-changed:
		case <-timeout:
		}
		c.mu.Lock()
	}
}

// Write implements [net.Conn]. It never waits.
func (c *UDPConn) Write(b []byte) (int, error) {
	c.mu.Lock()
	err := c.err // about an earlier datagram, as with a socket of the kernel
	if c.err = nil; c.closed {
		err = net.ErrClosed
	}
	c.mu.Unlock()
	if err == nil {
		err = c.sendOne(datagram.One(b))
	}
	if err != nil {
		return 0, c.opError("write", err)
	}
	return len(b), nil
}

func (c *UDPConn) opError(op string, err error) error {
	return &net.OpError{Op: op, Net: "udp", Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: err}
}

// WhenClosed makes Close call f, once. If c is closed already, it calls f now.
func (c *UDPConn) WhenClosed(f func()) {
	c.mu.Lock()
	closed := c.closed
	c.onClose = f
	c.mu.Unlock()
	if closed {
		f()
	}
}

// Close implements [net.Conn]. The listener gets [net.ErrClosed]. Further calls do nothing.
func (c *UDPConn) Close() error {
	c.mu.Lock()
	closed, onClose := c.closed, c.onClose
	c.closed = true
	c.mu.Unlock()
	if closed {
		return nil
	}
	c.udp.mu.Lock()
	delete(c.udp.conns, c.ends)
	c.udp.mu.Unlock()
	if onClose != nil {
		onClose()
	}
	c.fail(net.ErrClosed)
	return nil
}

// LocalAddr implements [net.Conn].
func (c *UDPConn) LocalAddr() net.Addr { return net.UDPAddrFromAddrPort(c.local) }

// RemoteAddr implements [net.Conn].
func (c *UDPConn) RemoteAddr() net.Addr { return net.UDPAddrFromAddrPort(c.remote) }

// SetDeadline implements [net.Conn].
func (c *UDPConn) SetDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.deadline = t
	c.wakeLocked()
	return nil
}

// SetReadDeadline implements [net.Conn].
func (c *UDPConn) SetReadDeadline(t time.Time) error { return c.SetDeadline(t) }

// SetWriteDeadline implements [net.Conn]. Writes never wait.
func (c *UDPConn) SetWriteDeadline(time.Time) error { return nil }
