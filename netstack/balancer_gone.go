package netstack

import (
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/internal/tcp/splice"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// resetGone resets the connections to endpoints that were removed from the network GoneGrace ago. If the endpoint is
// only lost, its task may still run, so that time counts only while the connection has unacknowledged data.
// A connection that has all of its backend's data gets lastDataTime instead.
func (b *Balancer) resetGone(now time.Time) {
	snap := b.snap.Load()
	idle := make(map[*backendConn]bool) // a pass of its own, because isIdle takes a lock of gVisor
	b.conns.each(
		func(c *backendConn) bool { return snap.IsLost(c.backend.addr, c.backend.id) },
		func(c *backendConn) { idle[c] = c.isIdle() })
	goneFor := make(map[*backendConn]time.Duration)
	b.conns.each(func(c *backendConn) bool {
		if c.backend.isIn(snap) || idle[c] {
			c.gone = time.Time{}
			return false
		}
		if c.gone.IsZero() {
			c.gone = now
		}
		goneFor[c] = now.Sub(c.gone)
		return goneFor[c] >= b.cfg.GoneGrace
	}, func(c *backendConn) {
		if goneFor[c] >= lastDataTime || !serverHasEnded(c.owner) {
			c.reset()
		}
	})
}

// resetUnreachableClients resets the connections that have data for a client whose task ended GoneGrace ago. Its kernel
// would answer that data with a reset, but it has gone with the task.
func (b *Balancer) resetUnreachableClients(now time.Time) {
	snap := b.snap.Load()
	b.conns.each(func(c *backendConn) bool {
		addr := c.client.Addr()
		if c.front == nil || snap.Endpoints.At(addr) != nil || snap.IsLost(addr, "") {
			c.clientSeen = now
		}
		return now.Sub(c.clientSeen) >= b.cfg.GoneGrace
	}, func(c *backendConn) {
		if stacklink.HasUnackedData(c.front) && !c.owner.(carrier).HasLastData(splice.SideA) {
			c.reset()
		}
	})
}

// isGone reports whether nobody on the network has an address. IPv6 addresses have no endpoint of their own. Nor have
// the hosts behind a static VTEP, or behind a router on a bridge.
func (b *Balancer) isGone(addr netip.Addr) bool {
	snap := b.snap.Load()
	return snap.Endpoints.At(addr) == nil && addr.Is4() && len(snap.StaticVTEPs) == 0 && !snap.Bridge
}

// isIdle reports whether c is a TCP connection through the stack whose backend has acknowledged all data.
func (c *backendConn) isIdle() bool {
	switch conn := c.owner.(type) {
	case *stackPair:
		return stacklink.IsIdle(conn.up.to.ep)
	case *stackConn:
		return stacklink.IsIdle(conn.ep)
	}
	return false
}

// HasVIP reports whether the balancer has a VIP. It keeps the VIP of a service without endpoints while connections use
// it, and the data plane then goes on passing their packets.
func (b *Balancer) HasVIP(addr netip.Addr) bool {
	_, ok := (*b.vips.ready.Load())[addr]
	return ok
}
