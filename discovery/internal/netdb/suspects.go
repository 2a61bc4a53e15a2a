package netdb

import (
	"time"

	"github.com/hashicorp/memberlist"
)

/* Suspicions that gossip does not end

Memberlist declares a suspect dead after 4 s if two other nodes confirm the suspicion, and otherwise after 24 s. A live
suspect refutes it. Both rely on messages that a node misses while it is away: the suspect refutes only once, and nodes
that have buried it already confirm nothing. So a node pings its suspects, and draws the conclusion itself. */

// refutationTime is the time in which a live node normally refutes a suspicion.
const refutationTime = 1500 * time.Millisecond

// examineSuspects pings the nodes that have been suspects for a while.
func (db *DB) examineSuspects(now time.Time) {
	for _, n := range db.liveNodesWith(func(n *nodeState) bool {
		return n.State == memberlist.StateSuspect && now.Sub(n.StateChange) > refutationTime
	}) {
		go db.examine(&n)
	}
}

func (db *DB) examine(suspect *nodeState) {
	switch {
	case db.ping(suspect):
		db.SyncWith(suspect.Name) // brings the refutation
	case !db.isInTouch():
		if !suspect.isIdle() { // all nodes that this one knows may have new names
			db.reconnect(suspect.Address())
		}
	default:
		if s := db.ripeSuspicion(suspect.Name); s != nil {
			s.timer.Reset(0)
		}
	}
}

// ripeSuspicion returns the suspicion of a node if it has lasted as long as a confirmed one does.
func (db *DB) ripeSuspicion(node string) *suspicion {
	db.lib.nodeLock.RLock()
	defer db.lib.nodeLock.RUnlock()
	if s := db.lib.suspicions[node]; s != nil && time.Since(s.start) >= s.min {
		return s
	}
	return nil
}

// isInTouch reports whether another node answers a ping. If none does, the fault may be this node's own.
func (db *DB) isInTouch() bool {
	witnesses := db.liveNodesWith(func(n *nodeState) bool { return n.State == memberlist.StateAlive })
	return len(witnesses) > 0 && db.ping(&witnesses[0])
}
