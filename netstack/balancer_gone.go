package netstack

import "time"

// resetGone resets the connections to endpoints that were removed from the network
// goneGrace ago.
func (b *Balancer) resetGone(now time.Time) {
	snap := b.snap.Load()
	b.conns.reset(func(c *backendConn) bool {
		if ep := snap.Endpoints.At(c.backend.addr); ep != nil && ep.ID == c.backend.id {
			c.gone = time.Time{}
			return false
		}
		if c.gone.IsZero() {
			c.gone = now
		}
		return now.Sub(c.gone) >= b.cfg.GoneGrace
	})
}
