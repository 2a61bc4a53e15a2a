package netstack

import (
	"context"
	"errors"
	"net/netip"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/tcp/splice"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// errNoBackend means that a service has no backend, or none that can be reached.
var errNoBackend = errors.New("no backend of the service could be reached")

// handleTCP handles each TCP segment that belongs to no connection. It returns false to
// make gVisor answer with a reset.
func (b *Balancer) handleTCP(id stack.TransportEndpointID, p *stack.PacketBuffer) bool {
	if !isSYN(p.TransportHeader().Slice()) {
		return false
	}
	if !b.backends.byVIP(stacklink.FromAddr(id.LocalAddress)).isReady() {
		b.counters.noBackend.Add(1)
		return false
	}
	if !b.conns.isPending(id) && budget.Proxy.AdmitMemory() != nil {
		return false
	}
	switch b.conns.admit(id, 0, &b.work) {
	case repeated:
		return true
	case refused:
		b.counters.overCap.Add(1)
		b.cfg.Drops.Add(drops.ConnectionsFull, 1)
		return true // the client repeats its SYN
	case admitted:
	}
	c := &vipConn{b: b}
	c.client.open(b.loop, id, p, c.dial)
	return true
}

// A vipConn is a client's connection to a VIP. The loop runs it until both handshakes are
// complete. With a backend in a sandbox of this node it goes on as a [proxyConn].
type vipConn struct {
	proxyConn
	client clientConn
	b      *Balancer
	back   *try // the connection to the backend
	entry  backendConn
}

// dial connects to a backend. The client's handshake is completed only after a backend has
// accepted the connection, so that the client sees a refusal by all backends as such.
func (c *vipConn) dial() {
	r := c.b.newRace(c.b.selectionFor(c.client.id))
	r.client = c.client.key.remote.Addr()
	if won := r.dialLocal(); won != nil {
		c.dialed(won)
		return
	}
	c.client.next = nil
	c.b.pool.start(jobFunc(func() {
		won, _ := r.run(context.Background())
		c.b.loop.post(jobFunc(func() { c.dialed(won) }))
	}))
}

// dialed answers the client's SYN. won is nil if no backend has accepted the connection.
func (c *vipConn) dialed(won *try) {
	if won == nil {
		c.b.counters.noBackend.Add(1)
		c.client.refuse()
		c.b.conns.removePending(c.client.id)
		c.b.work.Done()
		return
	}
	c.back = won
	if won.local != nil {
		splice.SetAbortive(won.local, true)
	}
	c.b.repin(pinKey{directory.TCP, flowKey{c.client.key.remote, c.client.key.local}}, won.backend)
	c.b.conns.answer(c.client.id)
	c.client.accept(c.established)
}

// established begins to copy if the client has completed its handshake.
func (c *vipConn) established(ok bool) {
	b := c.b
	defer b.work.Done()
	defer b.conns.removePending(c.client.id)
	if !ok {
		b.counters.abandoned.Add(1)
		c.back.abort()
		return
	}
	c.entry = backendConn{backend: c.back.backend, client: c.client.key.remote, vip: c.client.key.local}
	if b.snap.Load().Endpoints.At(c.entry.client.Addr()) != nil {
		c.entry.front, c.entry.clientSeen = c.client.ep, time.Now()
	}
	stacklink.SetKeepAlive(c.client.ep, b.cfg.keepAlive)
	if c.back.local != nil {
		c.join(&c.client, c.back.local)
		c.proxy(&c.proxyConn)
		return
	}
	c.client.leave()
	c.proxy(newStackPair(&c.client.side, c.back.side))
}

// A carrier is a [proxyConn] or a [stackPair].
type carrier interface {
	carry(pool *pool, done func())
	reset()
	HasLastData(from splice.Side) bool
}

// proxy begins to copy, and keeps the connection in the balancer's table until it has ended.
func (c *vipConn) proxy(conn carrier) {
	b := c.b
	c.entry.owner = conn
	if b.conns.add(&c.entry) {
		b.counters.connections.Add(1)
	} else {
		conn.reset()
	}
	b.work.Add(1)
	conn.carry(b.pool, func() {
		b.conns.remove(&c.entry)
		b.work.Done()
	})
}

// selectionFor begins the selection of a backend for a client's request. It returns nil
// if the service was removed.
func (b *Balancer) selectionFor(id stack.TransportEndpointID) *selection {
	s := b.backends.byVIP(stacklink.FromAddr(id.LocalAddress))
	if s == nil {
		return nil
	}
	client, vip := clientOf(id)
	return b.selectPinned(s, pinKey{directory.TCP, flowKey{client, vip}})
}

// own returns the balancer's own address, with any port.
func (b *Balancer) own() netip.AddrPort { return netip.AddrPortFrom(b.cfg.Addr.Addr(), 0) }

// expireHandshakes ends the handshakes that clients have not completed in time.
func (b *Balancer) expireHandshakes(now time.Time) {
	for _, id := range b.conns.overdue(now.Add(-b.cfg.handshakeTimeout)) {
		ep := b.stack.FindTransportEndpoint(stacklink.ProtocolOf(stacklink.FromAddr(id.LocalAddress)), tcp.ProtocolNumber, id, nic)
		if t, ok := ep.(*tcp.Endpoint); ok && t.EndpointState() == tcp.StateSynRecv {
			t.Abort() // the loop then ends the connection
		}
	}
}
