package netstack

import (
	"sync/atomic"

	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/waiter"
)

// A loopConn is a TCP connection of a stack on the [eventLoop]. Its owner passes through states by setting next. The
// connection may leave the loop, and be attached again.
//
// Except for wake, only the loop calls its methods.
type loopConn struct {
	loop *eventLoop
	key  connection

	next     func()        // runs after each event, and may run without one; nil: nothing
	endpoint *tcp.Endpoint // from attach until leave
	source   *waiter.Queue // of the endpoint's events
	events   waiter.Entry
	watched  bool // the poller has the socket
	socket   int  // descriptor of the kernel's socket that the connection is joined to, if watched

	posted      atomic.Bool // among the loop's jobs
	socketEvent atomic.Bool // the socket has had an event since the last read
	// readOn means that a short read may not have emptied the socket, because a FIN, an error or urgent data follows.
	readOn atomic.Bool

	// The loop's mutex guards these:
	queued  int // frames in the loop's input
	removed bool
}

// listen makes the events of an endpoint wake the connection.
func (c *loopConn) listen(queue *waiter.Queue) {
	c.source = queue
	c.events.Init(c, readEvents|writeEvents)
	queue.EventRegister(&c.events)
}

// attach puts an established connection on the loop.
func (c *loopConn) attach(ep *tcp.Endpoint, queue *waiter.Queue) {
	c.endpoint = ep
	c.listen(queue)
	c.loop.add(c)
}

// wake makes the loop call next.
func (c *loopConn) wake() {
	if !c.posted.Swap(true) {
		c.loop.post(c)
	}
}

// NotifyEvent implements [waiter.EventListener].
func (c *loopConn) NotifyEvent(waiter.EventMask) { c.wake() }

// run implements [job].
func (c *loopConn) run() {
	c.posted.Store(false)
	if c.next != nil {
		c.next()
	}
}

// watch makes events of the socket wake the connection.
func (c *loopConn) watch(fd int, events uint32) error {
	if c.watched {
		return nil
	}
	c.watched, c.socket = true, fd
	return c.loop.sockets.watch(fd, c, events)
}

// leaveWhenClosed makes the connection leave the loop after the last segment of its closed endpoint.
func (c *loopConn) leaveWhenClosed() {
	c.next = func() {
		switch c.endpoint.EndpointState() {
		case tcp.StateTimeWait, tcp.StateClose, tcp.StateError:
			c.leave()
		default:
		}
	}
	c.next()
}

// leave ends the loop's work for the connection.
func (c *loopConn) leave() {
	if c.source != nil {
		c.source.EventUnregister(&c.events)
	}
	if c.watched {
		c.loop.sockets.forget(c.socket, c)
	}
	c.next, c.endpoint, c.source, c.watched = nil, nil, nil, false
	c.loop.remove(c)
}
