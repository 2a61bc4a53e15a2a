package relay

import (
	"net/netip"
	"slices"
)

/* Clones

A copied state directory makes two machines one node. Each process names itself in hello by a random
number. When a node connects with another number, it has either restarted or been cloned: the relay
sends a ping on the older connection, and an answer proves the clone. The older process then keeps
the node's addresses, and both are told. */

// isCloneOf reports whether two connections of a node belong to different processes.
func (c *conn) isCloneOf(other *conn) bool {
	return c.instance != 0 && other.instance != 0 && c.instance != other.instance
}

// findClones looks for clones of a node after one of its connections answered a ping.
func (t *clients) findClones(node string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.findClonesLocked(node)
}

func (t *clients) findClonesLocked(node string) {
	list := t.nodes[node]
	var original *conn
	for i, c := range list {
		older := slices.IndexFunc(list[:i], func(o *conn) bool {
			return o.isCloneOf(c) && !o.clone.Load() && o.provenAt.Load() >= c.opened
		})
		c.clone.Store(older >= 0)
		if older >= 0 {
			original = list[older]
		}
	}
	if original != nil && t.addrs[original.addr].clone.Load() {
		t.addrs[original.addr] = original
		if owner := t.addrs[original.claimed]; owner != nil && owner.node == node {
			t.giveLocked(original.claimed, original)
		}
	}
	for _, c := range list {
		c.tellDuplicate(original != nil)
	}
}

// tellDuplicate tells a client when its certificate begins or ceases to have two users.
func (c *conn) tellDuplicate(is bool) {
	if c.instance == 0 || c.duplicate.Swap(is) == is {
		return
	}
	payload := []byte{0}
	if is {
		payload[0] = 1
	}
	c.sendControl(duplicate, netip.Addr{}, nil, payload)
}

// Clones returns the IDs of the nodes that are connected from two processes.
func (r *Relay) Clones() (nodeIDs []string) {
	r.clients.mu.RLock()
	defer r.clients.mu.RUnlock()
	for id, list := range r.clients.nodes {
		if slices.ContainsFunc(list, func(c *conn) bool { return c.clone.Load() }) {
			nodeIDs = append(nodeIDs, id)
		}
	}
	slices.Sort(nodeIDs)
	return nodeIDs
}
