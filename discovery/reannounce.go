package discovery

import (
	"bytes"
	"time"

	"github.com/moby/moby/v2/daemon/libnetwork/networkdb"
)

// NetworkDB lets any member change any entry, also on encrypted networks. Here the
// owner of an endpoint defends its entries: it announces them again when another node
// has changed them, contradicts its own old claims when another node repeats them, and
// announces the release of an endpoint so that no node misses it.

const (
	// maxReannounced limits the entries of one network that are announced again every
	// lookInterval, so that a conflict does not flood gossip.
	maxReannounced = 16
	// releaseDelay is the minimum time between the release of this node's endpoints and
	// its leaving the network, after which the others ignore its messages about the
	// network. Gossip sends about releaseRate records per second.
	releaseDelay    = time.Second
	releaseRate     = 25
	maxReleaseDelay = 5 * time.Second
	// leaveReleaseDelay is the same time for a node that leaves gossip: two rounds of
	// gossip.
	leaveReleaseDelay = 500 * time.Millisecond
)

// noteContested records that another node has changed an entry of this one. It reports
// whether the entry belongs to this node.
func (g *gossip) noteContested(ev networkdb.WatchEvent) (ours bool) {
	m := g.networks[ev.NetworkID]
	if m == nil {
		return false
	}
	for _, r := range m.entries[ev.Key].tables() {
		if r.table != ev.Table || r.value == nil {
			continue
		}
		if !bytes.Equal(r.value, ev.Value) {
			m.contested[ev.Key] = struct{}{}
		}
		return true
	}
	return false
}

// reannounceContested announces again the entries that others have changed.
func (g *gossip) reannounceContested() {
	for id, m := range g.networks {
		budget := maxReannounced
		for key := range m.contested {
			budget--
			if budget < 0 {
				break
			}
			delete(m.contested, key)
			g.replace(id, key, entry{}, m.entries[key])
		}
	}
}

// retract contradicts an old claim of this node with released, which is newer.
func (g *gossip) retract(id, ep string, released []byte) {
	if g.networks[id] == nil {
		return
	}
	if _, ours := g.networks[id].entries[ep]; ours {
		return // the endpoint is announced anyway, or is being withdrawn
	}
	g.replace(id, ep, entry{location: []byte{0}, released: released}, entry{})
}

// leaveReleased leaves a network. On an encrypted network it first releases this node's
// endpoints and waits until the others had time to learn that. It reports whether the
// network was left.
func (g *gossip) leaveReleased(id string, m *membership) bool {
	if released := g.release(id, m); released > 0 {
		delay := min(releaseDelay+time.Duration(released)*time.Second/releaseRate, maxReleaseDelay)
		m.leaveAt = time.Now().Add(delay)
	}
	if time.Now().Before(m.leaveAt) {
		return false
	}
	g.leave(id)
	return true
}

// release withdraws this node's endpoints on an encrypted network, and returns their
// number.
func (g *gossip) release(id string, m *membership) (released int) {
	for ep, e := range m.entries {
		if e.released != nil {
			g.replace(id, ep, e, entry{})
			delete(m.entries, ep)
			released++
		}
	}
	return released
}

// releaseAll withdraws the endpoints of all encrypted networks, before this node
// leaves gossip.
func (g *gossip) releaseAll() {
	released := 0
	for id, m := range g.networks {
		released += g.release(id, m)
	}
	if released > 0 && g.clustered() {
		time.Sleep(leaveReleaseDelay)
	}
}

// reannounce restores this node's entries on encrypted networks, and asks about
// endpoints that others may have released.
func (l *loop) reannounce() {
	l.gossip.reannounceContested()
	l.mu.Lock()
	defer l.mu.Unlock()
	for id, n := range l.networks {
		for ep, p := range n.replayed {
			claim := p.claim.EndpointClaim
			claim.Released = true
			if released, err := l.trust.putSigned(claim); err == nil {
				l.gossip.retract(id, ep, released)
			}
		}
		clear(n.replayed)
		if l.dirty[id] || n.needsSnapshot() { // a snapshot examines everything anyway
			l.dirtyPeers = true
			l.markDirty(id)
		}
		l.askOwnersLocked(n, time.Now())
	}
}
