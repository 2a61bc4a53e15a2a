package relay

import (
	"net/netip"
	"slices"
	"sync"
)

// clients are the connections that other nodes opened to this one.
type clients struct {
	mu     sync.RWMutex
	nodes  map[string][]*conn // by node ID, oldest first
	addrs  map[netip.Addr]*conn
	count  int
	meshed []*conn // of managers that have announced clients
}

// add registers a connection under its node's addresses, and replaces that node's older connections. It reports false if there
// are too many.
func (t *clients) add(c *conn, now int64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.count >= maxConnections {
		return false
	}
	list := append(t.nodes[c.node], c)
	for _, old := range list[:max(len(list)-maxNodeConnections, 0)] {
		old.close() // its goroutine removes it, perhaps after the next add
	}
	for _, older := range list {
		if older.isCloneOf(c) {
			older.check() // see findClones
		}
	}
	t.nodes[c.node] = list
	t.count++
	t.addrs[c.addr] = c
	if c.claimed.IsValid() {
		if owner := t.addrs[c.claimed]; owner == nil || owner.node == c.node || owner.suspect(now) {
			t.giveLocked(c.claimed, c)
		}
	}
	return true
}

// giveLocked makes c the connection of a real address.
func (t *clients) giveLocked(addr netip.Addr, c *conn) {
	if owner := t.addrs[addr]; owner != nil && owner.node != c.node {
		owner.owns.Store(false)
	}
	t.addrs[addr] = c
	c.owns.Store(true)
}

// remove forgets a connection. Its addresses go to the newest other connection that has
// them.
func (t *clients) remove(c *conn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	list := slices.DeleteFunc(t.nodes[c.node], func(other *conn) bool { return other == c })
	t.count--
	t.nodes[c.node] = list
	if len(list) == 0 {
		delete(t.nodes, c.node)
	}
	if t.addrs[c.addr] == c {
		delete(t.addrs, c.addr)
		if len(list) > 0 {
			t.addrs[c.addr] = list[len(list)-1]
		}
	}
	if c.claimed.IsValid() && t.addrs[c.claimed] == c {
		delete(t.addrs, c.claimed)
		if next := t.claimantLocked(c.claimed); next != nil {
			t.giveLocked(c.claimed, next)
		}
	}
	t.meshed = slices.DeleteFunc(t.meshed, func(manager *conn) bool { return manager == c })
	t.findClonesLocked(c.node)
}

// claimantLocked returns the newest connection that announced a real address, or nil.
func (t *clients) claimantLocked(addr netip.Addr) (newest *conn) {
	for _, list := range t.nodes {
		for _, c := range list {
			newer := newest == nil || c.opened > newest.opened
			if c.claimed == addr && newer {
				newest = c
			}
		}
	}
	return newest
}

// find returns the connection of the node with this address, or nil.
func (t *clients) find(addr netip.Addr) *conn {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.addrs[addr]
}

func (t *clients) of(node string) []*conn {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return slices.Clone(t.nodes[node])
}

func (t *clients) len() int {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.count
}
