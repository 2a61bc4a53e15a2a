package netstack

import (
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/ovnd/ovnd/netstack/stacklink"
)

// A clientConn is a connection that a client opens to a stack. It is on the [eventLoop] from its SYN:
//
//	open ── dial the server ── accept ── copy, as a [proxyConn] or a [stackPair]
//	              └── refuse, ignore
//
// Except for open and wake, only the loop calls its methods.
type clientConn struct {
	side
	loopConn
	id  stack.TransportEndpointID
	syn *stack.PacketBuffer // nil once it is answered
}

// open keeps a SYN, and makes the loop call first.
func (c *clientConn) open(l *eventLoop, id stack.TransportEndpointID, syn *stack.PacketBuffer, first func()) {
	client, local := clientOf(id)
	c.loop, c.id, c.key, c.syn, c.next = l, id, connection{local, client}, syn.IncRef(), first
	l.add(&c.loopConn)
	c.wake()
}

// refuse answers the SYN with a reset, and leaves the loop.
func (c *clientConn) refuse() {
	c.loop.listener.Refuse(c.id, c.syn)
	c.ignore()
}

// ignore leaves the loop without an answer to the SYN.
func (c *clientConn) ignore() {
	c.releaseSYN()
	c.leave()
}

// accept answers the SYN. It calls established once when the handshake has ended. If ok is
// false, the client has given up, and the connection has left the loop.
func (c *clientConn) accept(established func(ok bool)) {
	c.listen(&c.queue)
	if !c.loop.closing {
		c.endpoint, _ = c.loop.listener.Accept(c.id, c.syn, &c.queue)
	}
	c.releaseSYN()
	if c.endpoint == nil {
		c.leave()
		established(false)
		return
	}
	c.ep = stacklink.Budgeted(c.loop.out.link, c.endpoint, &c.queue)
	c.next = func() {
		switch state := c.endpoint.EndpointState(); {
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

func (c *clientConn) releaseSYN() {
	if c.syn != nil {
		c.syn.DecRef()
		c.syn = nil
	}
}
