package netdb

import (
	"slices"

	"github.com/hashicorp/memberlist"
)

/* Nodes that NetworkDB takes for ended

A node gets a new name each time that it starts. If two names have one address, NetworkDB takes the one that it hears
of last for the current run, and treats the other as a node that has left: it deletes its entries, and refuses new ones.

But gossip keeps no order. A node may hear of a short, earlier run after the current one. Memberlist then finds the
current run alive as before, so it never reports it again, and no sync brings it back into NetworkDB.

So the DB remembers the displaced nodes. Most really have ended, and are forgotten when memberlist says so. One that
answers a probe under its own name is the current run, and joins NetworkDB again. */

// noteDisplacedLocked remembers the nodes whose address a joining node has. It needs memberlist's nodeLock.
func (db *DB) noteDisplacedLocked(joining *memberlist.Node) {
	for _, n := range *db.lib.nodes {
		if n.rivals(joining) {
			db.displaced[n.Name] = true
		}
	}
}

// rivals reports whether n is a live node with the address of another one.
func (n *nodeState) rivals(other *memberlist.Node) bool {
	return n.isLive() && n.Name != other.Name && n.Port == other.Port && n.Addr.Equal(other.Addr)
}

// restore returns a node that has answered a probe to NetworkDB, if it was displaced, and reports whether it did.
// It waits until the rivals are gone, because watchers learn of joins and leaves by address: the join must be the last.
func (d *delegate) restore(answered *memberlist.Node) bool {
	lib := d.db.lib
	lib.nodeLock.Lock() // so that memberlist does not declare the node dead meanwhile
	defer lib.nodeLock.Unlock()
	if !d.db.displaced[answered.Name] || slices.ContainsFunc(*lib.nodes, func(n *nodeState) bool { return n.rivals(answered) }) {
		return false
	}
	delete(d.db.displaced, answered.Name)
	d.EventDelegate.NotifyJoin(answered)
	return true
}
