package netstack

import (
	"sync/atomic"

	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/ovnd/ovnd/internal/stacklink"
)

// A clientConn is a connection that a client opens to a stack, from its SYN until it leaves the
// [eventLoop]. Its owner passes through states by setting next:
//
//	open ── dial the server ── accept ── copy ── leaveWhenClosed
//	              └── refuse, ignore       └── leave, and go on outside the loop
//
// Except for open and wake, only the loop calls its methods.
type clientConn struct {
	side
	loop *eventLoop
	id   stack.TransportEndpointID
	key  connection

	next     func()              // runs after each event, and may run without one; nil: nothing
	syn      *stack.PacketBuffer // nil once it is answered
	accepted *tcp.Endpoint       // inside side.ep, from accept until leave
	events   waiter.Entry
	watched  bool // the poller has the socket
	socket   int  // descriptor of the server's socket, if watched

	posted      atomic.Bool // among the loop's jobs
	socketEvent atomic.Bool // the socket has had an event since the last read

	// The loop's mutex guards these:
	queued  int // frames in the loop's input
	removed bool
}

// open keeps a SYN, and makes the loop call first.
func (c *clientConn) open(l *eventLoop, id stack.TransportEndpointID, syn *stack.PacketBuffer, first func()) {
	client, local := clientOf(id)
	c.loop, c.id, c.key, c.syn, c.next = l, id, connection{local, client}, syn.IncRef(), first
	l.add(c)
	c.wake()
}

// wake makes the loop call next.
func (c *clientConn) wake() {
	if !c.posted.Swap(true) {
		c.loop.post(c)
	}
}

// NotifyEvent implements [waiter.EventListener].
func (c *clientConn) NotifyEvent(waiter.EventMask) { c.wake() }

// run implements [job].
func (c *clientConn) run() {
	c.posted.Store(false)
	if c.next != nil {
		c.next()
	}
}

// watch makes events of the server's socket wake the connection.
func (c *clientConn) watch(fd int, events uint32) error {
	if c.watched {
		return nil
	}
	c.watched, c.socket = true, fd
	return c.loop.sockets.watch(fd, c, events)
}

// refuse answers the SYN with a reset, and leaves the loop.
func (c *clientConn) refuse() {
	c.loop.listener.Refuse(c.id, c.syn)
	c.leave()
}

// accept answers the SYN. It calls established once when the handshake has ended. If ok is
// false, the client has given up, and the connection has left the loop.
func (c *clientConn) accept(established func(ok bool)) {
	c.events.Init(c, readEvents|writeEvents)
	c.queue.EventRegister(&c.events)
	if !c.loop.closing {
		c.accepted, _ = c.loop.listener.Accept(c.id, c.syn, &c.queue)
	}
	if c.accepted == nil {
		c.leave()
		established(false)
		return
	}
	c.ep = stacklink.Budgeted(c.accepted)
	c.releaseSYN()
	c.next = func() {
		switch state := c.accepted.EndpointState(); {
		case state == tcp.StateSynRecv && !c.loop.closing:
		case state == tcp.StateEstablished, state == tcp.StateCloseWait:
			established(true)
		default:
			c.ep.Close()
			c.leave()
			established(false)
		}
	}
}

// leaveWhenClosed makes the connection leave the loop after the last segment of its closed endpoint.
func (c *clientConn) leaveWhenClosed() {
	c.next = func() {
		switch c.accepted.EndpointState() {
		case tcp.StateTimeWait, tcp.StateClose, tcp.StateError:
			c.leave()
		default:
		}
	}
	c.next()
}

// leave ends the loop's work for the connection. An unanswered SYN stays so.
func (c *clientConn) leave() {
	c.releaseSYN()
	if c.events.Mask() != 0 {
		c.queue.EventUnregister(&c.events)
	}
	if c.watched {
		c.loop.sockets.forget(c.socket, c)
	}
	c.next, c.accepted = nil, nil
	c.loop.remove(c)
}

func (c *clientConn) releaseSYN() {
	if c.syn != nil {
		c.syn.DecRef()
		c.syn = nil
	}
}
