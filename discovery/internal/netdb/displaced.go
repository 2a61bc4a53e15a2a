package netdb

import (
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"
)

/* Several runs of a node at one address

A node gets a new name each time that it starts. If two names have one address, NetworkDB takes the one that it hears
of last for the current run, and treats the other as a node that has left: it deletes its entries, and refuses new ones.

But gossip keeps no order, and a node that has slept tells the others of runs that ended long ago. Memberlist finds the
current run alive as before, so it never reports it again, and no sync brings it back into NetworkDB.

The address itself can decide, because a process answers only the probes for its own name. So the DB probes all rivals
at once. The one that answers joins NetworkDB again, and the others have left, without the seconds of a suspicion. */

// buryOwnRunLocked reports whether a joining node is an earlier run of this one, and has been marked as left. It is not
// if some node cannot settle: then NetworkDB displaces this run, which starts again under a name that is new to all.
func (db *DB) buryOwnRunLocked(joining *memberlist.Node) bool {
	var earlier *nodeState
	own := false
	for _, n := range *db.lib.nodes {
		flags, _ := n.flags()
		switch {
		case n.Name == joining.Name:
			earlier = n
		case n.isLive() && flags&flagSettles == 0:
			return false
		case n.Name == db.self:
			own = n.rivals(joining)
		}
	}
	if own && earlier != nil {
		earlier.State = memberlist.StateLeft
	}
	return own
}

// noteRivalsLocked probes a joining node and the nodes that have its address. It also probes one that had failed, which
// may return only in the memory of a sleeper. It needs memberlist's nodeLock.
func (db *DB) noteRivalsLocked(joining *memberlist.Node) {
	for _, n := range *db.lib.nodes {
		if n.rivals(joining) {
			db.displaced[n.Name], db.displaced[joining.Name] = true, true
		}
	}
	if db.displaced[joining.Name] || db.hasFailed(joining.Name) {
		addr := joining.Address()
		go db.probeAll(func(n *nodeState) bool { return n.Address() == addr })
	}
}

// rivals reports whether n is a live node with the address of another one.
func (n *nodeState) rivals(other *memberlist.Node) bool {
	return n.isLive() && n.Name != other.Name && n.Port == other.Port && n.Addr.Equal(other.Addr)
}

// settle makes a node that has answered a probe the current run at its address. It reports false if that was not in doubt.
func (d *delegate) settle(answered *memberlist.Node) bool {
	lib := d.db.lib
	lib.nodeLock.Lock() // so that memberlist does not declare the node dead meanwhile
	defer lib.nodeLock.Unlock()
	if !d.db.displaced[answered.Name] {
		return false
	}
	delete(d.db.displaced, answered.Name)
	d.EventDelegate.NotifyJoin(answered)
	for _, n := range *lib.nodes {
		if n.rivals(answered) && n.Name != d.db.self {
			n.State, n.StateChange = memberlist.StateLeft, time.Now() // if it lives after all, it will refute that
			d.NotifyLeave(&n.Node)
			// NetworkDB takes it for failed, and would try to reconnect for a day. Another join displaces it.
			d.EventDelegate.NotifyJoin(answered)
		}
	}
	return true
}

// startTableClock sets the Lamport clock of the tables to the wall clock, in microseconds.
//
// Of two entries with one key, the one with the higher Lamport time wins. NetworkDB's clock starts at zero, and a node
// announces its endpoints before it has heard from all others. So an entry of its last run could outrank the new one.
// A sleeper may bring such an entry back much later, and it then hides the endpoint for half an hour. The wall clock
// runs faster than a swarm makes entries, so with it a later run outranks an earlier one.
//
// But a member whose clock is ahead gives its time to the whole swarm, for good. So Config.TableTime counts too.
func (db *DB) startTableClock() {
	db.lib.tableClock.Witness(serf.LamportTime(max(uint64(max(time.Now().UnixMicro(), 0)), db.cfg.TableTime)))
}

// TableTime returns the Lamport time of the tables.
func (db *DB) TableTime() uint64 { return uint64(db.lib.tableClock.Time()) }
