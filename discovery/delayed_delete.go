package discovery

import (
	"encoding/json"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/moby/moby/v2/daemon/libnetwork/networkdb"
)

/* Keeping a node's endpoints while it restarts

When a node leaves gossip, NetworkDB reports all its entries as deleted. But the node may only have been killed and
started again, while its sandboxes keep running. Its next run announces the leave of the last one, joins under a new
gossip name, and announces the same endpoints. If the other nodes applied the deletions at once, running tasks would
lose their names and routes for some seconds.

Delaying every deletion would be wrong too: an endpoint that a live node withdraws must vanish at once. NetworkDB's
event is the same in both cases, so delayDelete looks at the node that has the record's VTEP:

	the node                                            the deletion is applied
	is in gossip, even if it has left the network       at once
	has left gossip, or its next run has replaced it    after deleteDelay
	was declared dead by memberlist                     after a quarter of deleteDelay
	was gone, and is back under the same gossip name    at once: it was only cut off, and has not restarted

A node that was declared dead is unlikely to return. It still gets a short delay, because a leave that arrives late
looks the same. If the node does return in that time, restoreDelay gives its deletions the full delay.

Deletions arrive as events, while the members are read at each tick, so either can show a departure first. After the
tick, the members no longer have the run that left. So noteMembers and delayDelete both record the departure, by VTEP,
where later deletions find it.

Nothing cancels a delayed deletion. When it is due, expire looks each record up in NetworkDB, and deletes only the
records that have not been announced again. */

// deleteDelay is how long the records of a node are kept after it has left gossip
// without withdrawing them. After a node was killed, its next run first announces the
// leave of the last one. That takes about a second on an idle machine, and three on a
// busy one if gossip had to start again. The node's sandboxes have continued to run,
// and keep their names and routes meanwhile.
const deleteDelay = 5 * time.Second

// maxFailed limits the number of failed nodes that are remembered.
const maxFailed = 1 << 12

// departedNodes records nodes that left gossip, by VTEP, and the deletions that are
// delayed until they return.
type departedNodes struct {
	deleteDelay       time.Duration // the constant, except in tests
	departed          map[netip.Addr]departure
	delayedDeletes    map[string]time.Time // by endpoint ID: when to delete its records, which gossip has deleted
	delayedIdentities map[string]time.Time // by gossip name: when to delete the identity
}

// A departure is the last time that a run of a node was seen to leave gossip, or to be replaced by the next run.
type departure struct {
	name string
	at   time.Time
}

func newDepartedNodes() departedNodes {
	return departedNodes{
		deleteDelay:       deleteDelay,
		departed:          make(map[netip.Addr]departure),
		delayedDeletes:    make(map[string]time.Time),
		delayedIdentities: make(map[string]time.Time),
	}
}

// noteMembers records the departure of each node that is missing from the new members and has left gossip. A node that
// has left only the network will not return to its endpoints. Call noteMembers before setMembers, which replaces the
// old members.
func (n *network) noteMembers(members map[netip.Addr]string, active func(name string) bool, now time.Time) {
	for addr, name := range n.members {
		if members[addr] != name && !active(name) {
			n.departed[addr] = departure{name, now}
		}
	}
	maps.DeleteFunc(n.departed, func(_ netip.Addr, d departure) bool { return now.Sub(d.at) > n.deleteDelay })
}

// delayDelete reports whether the deletion of a record has to wait, and if so schedules it for expire. id is the
// record's key in the table. active reports whether a gossip name is in gossip now. failed has the addresses of the
// nodes that memberlist has declared dead.
func (n *network) delayDelete(table, id string, active func(name string) bool, failed map[netip.Addr]bool, now time.Time) bool {
	if table == partTable {
		id, _, _ = parsePartKey(id)
	}
	vtep := n.vtepOf(table, id)
	if !vtep.IsValid() {
		return false
	}
	delay := n.deleteDelay
	if failed[vtep] {
		delay /= 4
	}
	d, ok := n.departed[vtep]
	departedRecently := ok && now.Sub(d.at) <= n.deleteDelay
	// A run that is back in gossip was only cut off, so its departure no longer counts.
	if !departedRecently || active(d.name) {
		// The node may have left since the last tick. It is then still among the members.
		name, onNetwork := n.members[vtep]
		if !onNetwork || active(name) {
			return table == startingTable && n.keepEarlyNames(id, now)
		}
		n.departed[vtep] = departure{name, now}
	}
	if table == identityTable {
		n.delayedIdentities[id] = now.Add(delay)
	} else {
		n.delayedDeletes[id] = now.Add(delay)
	}
	return true
}

// vtepOf returns the VTEP of an identity's or an endpoint's record, or the zero address if it is unknown.
func (n *network) vtepOf(table, id string) netip.Addr {
	switch r := n.remote[id]; {
	case table == identityTable && n.identities[id] != nil:
		return n.identities[id].VTEP
	case !slices.Contains(endpointTables, table):
	case r.location != nil:
		return r.location.vtep
	case r.inForce != nil:
		return r.inForce.vtep
	}
	return netip.Addr{}
}

// restoreDelay gives the full delay to the pending deletions of a node that is back in gossip.
func (n *network) restoreDelay(vtep netip.Addr) {
	full := n.departed[vtep].at.Add(n.deleteDelay)
	for table, delayed := range map[string]map[string]time.Time{peerTable: n.delayedDeletes, identityTable: n.delayedIdentities} {
		for id, until := range delayed {
			// The time is zero for the endpoints of a removed node.
			if !until.IsZero() && until.Before(full) && n.vtepOf(table, id) == vtep {
				delayed[id] = full
			}
		}
	}
}

// keepEarlyNames is delayDelete for the record of a starting task on a live node. When the task becomes ready, its names
// move to another table, and gossip may bring the deletion first. Names that already resolve must not fail in between, nor
// may published ports close.
func (n *network) keepEarlyNames(id string, now time.Time) bool {
	r := n.remote[id]
	if names, pending := r.names(); !pending || !names.ep.Naming.IsEarly() && names.ep.PendingProtocols == 0 {
		return false
	}
	n.delayedDeletes[id] = now.Add(n.deleteDelay)
	return true
}

// expire deletes the records whose nodes have not returned in time. confirmed reports
// whether gossip has an entry, by table and key. changed is true if a record was
// deleted.
func (n *network) expire(now time.Time, confirmed func(table, id string) bool) (changed bool) {
	for id, until := range n.delayedDeletes {
		if now.Before(until) {
			continue
		}
		delete(n.delayedDeletes, id)
		for _, table := range endpointTables {
			for _, key := range n.keysOf(table, id) {
				if !confirmed(table, key) {
					was, _ := n.learn(table, key, nil)
					changed = was || changed
				}
			}
		}
	}
	for name, until := range n.delayedIdentities {
		if now.Before(until) {
			continue
		}
		delete(n.delayedIdentities, name)
		if !confirmed(identityTable, name) {
			was, _ := n.learnIdentity(name, nil)
			changed = was || changed
		}
	}
	return changed
}

// endpointTables are the tables with records of endpoints, the location last.
var endpointTables = []string{endpointTable, startingTable, partTable, peerTable}

// keysOf returns the keys of an endpoint's records in a table.
func (n *network) keysOf(table, id string) []string {
	if table != partTable {
		return []string{id}
	}
	var keys []string
	if parts := n.remote[id].parts; parts != nil {
		for i, part := range parts {
			if part != nil {
				keys = append(keys, partKey(id, i))
			}
		}
	}
	return keys
}

// noteNode updates l.failed when memberlist has seen a node join or leave. The event does not say why a node has
// left, so every leave counts as a failure. The order of events makes the difference. If NetworkDB has heard the node
// announce its leave, the deletions come before this event, and get the full delay. Otherwise they come after it.
func (l *loop) noteNode(ev networkdb.WatchEvent) {
	value := ev.Value
	if value == nil {
		value = ev.Prev
	}
	var node networkdb.NodeAddr
	if json.Unmarshal(value, &node) != nil {
		return
	}
	addr, ok := netip.AddrFromSlice(node.Addr)
	if !ok {
		return
	}
	addr = addr.Unmap()
	if ev.Value == nil {
		if len(l.failed) >= maxFailed {
			clear(l.failed)
		}
		l.failed[addr] = true
	} else if l.failed[addr] {
		delete(l.failed, addr)
		l.mu.Lock()
		defer l.mu.Unlock()
		for _, n := range l.networks {
			n.restoreDelay(addr)
		}
	}
}

// delaysDeleteLocked reports whether an event is a deletion that has to wait; see
// [network.delayDelete]. It also records lost endpoints (lost.go).
func (l *loop) delaysDeleteLocked(n *network, ev networkdb.WatchEvent) bool {
	if ev.Value != nil {
		return false
	}
	delayed := n.delayDelete(ev.Table, ev.Key, l.gossip.active, l.failed, time.Now())
	if ev.Table == peerTable || ev.Table == endpointTable { // the names go first, and have the task's ID
		n.noteIfLost(ev.Key, delayed, l.gossip.active)
	}
	return delayed
}

// active reports whether a node is in gossip now.
func (g *gossip) active(name string) bool {
	return slices.ContainsFunc(g.db.ClusterPeers(), func(p networkdb.PeerInfo) bool { return p.Name == name })
}

// inGossip returns a function that reports whether gossip now has an entry of the network.
func (g *gossip) inGossip(networkID string) func(table, id string) bool {
	return func(table, id string) bool {
		_, err := g.db.GetEntry(table, networkID, id)
		return err == nil
	}
}
