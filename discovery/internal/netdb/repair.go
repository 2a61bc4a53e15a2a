package netdb

import (
	"encoding/binary"
	"math/bits"
	"slices"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/ovnd/ovnd/internal/wakeup"
)

const (
	// syncInterval is the libraries' time between two full syncs. Here it is the longest time
	// without one or a matching digest.
	syncInterval = 30 * time.Second
	// slowVerifyNodes is the size of the smallest swarm in which that time is longer for idle nodes.
	slowVerifyNodes = 32
	// A mismatch starts a repair at most every repairInterval, after repairBurst in a row.
	repairInterval, repairBurst = 2 * time.Second, 4
	// maxRepaired limits the nodes whose last mismatch is remembered.
	maxRepaired = 1 << 10
	// maxSyncs limits the simultaneous syncs, except the first ones of networks.
	maxSyncs = 8
	// NetworkDB counts down the lifetime of tombstones and of failed nodes by these periods, in
	// each call of reapState and reapDeadNode.
	reapPeriod, nodeReapPeriod = 5 * time.Second, 2 * time.Hour
)

// compare compares this node's digests with another one's, which may be nil, and syncs with it where
// they differ. It does not block.
func (db *DB) compare(with memberlist.Node, theirs *digests) {
	ours := db.currentDigests()
	if ours == nil || theirs == nil {
		return
	}
	db.mu.Lock()
	defer db.mu.Unlock()
	differ, mismatch := db.noteAgreementLocked(with.Name, ours, theirs)
	// A sync cannot mend everything, for example while a node is displaced by its own last run.
	if mismatch == 0 || db.repaired[with.Name] == mismatch || !db.repairLimit.Allow() {
		return
	}
	db.cfg.Log.Debug("gossip differs from another node's: syncing", "node", with.Name, "networks", differ)
	goLimited(db.syncSlots, func() {
		if db.sync(with, differ) != nil {
			return
		}
		db.mu.Lock()
		defer db.mu.Unlock()
		if len(db.repaired) >= maxRepaired {
			clear(db.repaired)
		}
		db.repaired[with.Name] = mismatch
	})
}

// noteAgreementLocked records which digests match. It returns the networks that differ, and a hash
// of all digests that do, 0 if there are none.
func (db *DB) noteAgreementLocked(node string, ours, theirs *digests) (differ []string, mismatch uint64) {
	now := time.Now()
	pair := func(a, b uint64) uint64 {
		return hashOf(binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, a), b))
	}
	if ours.membership == theirs.membership {
		db.agreed = now
	} else {
		mismatch += pair(ours.membership, theirs.membership)
	}
	for id, n := range db.networks {
		tag := tagOf(id)
		a, weHave := ours.networks[tag]
		b, theyHave := theirs.networks[tag]
		switch {
		case !weHave || !theyHave:
		case a != b:
			differ = append(differ, id)
			mismatch += pair(a, b)
		default:
			n.agreed, n.answers[node] = now, confirmed
		}
	}
	return differ, mismatch
}

// runRepairs syncs what no digest has confirmed for syncInterval, and lets NetworkDB reap, until the
// DB is closed.
func (db *DB) runRepairs() {
	ticks := 0
	for range wakeup.AlignedTicks(db.ctx.Done(), reapPeriod) {
		ticks++
		reapState(db.NetworkDB)
		if ticks%int(nodeReapPeriod/reapPeriod) == 0 {
			reapDeadNode(db.NetworkDB)
		}
		if ticks%int(db.verifyInterval()/reapPeriod) == 0 {
			goLimited(db.syncSlots, db.verifyAll)
		}
	}
}

// verifyInterval returns the time between two calls of verifyAll. While nodes keep joining no digest
// matches, and each call is a full sync, whose size grows with the swarm. So idle nodes take longer
// in a large swarm, on the scale of memberlist's own push/pull.
func (db *DB) verifyInterval() time.Duration {
	if !db.idle.Load() {
		return syncInterval
	}
	return syncInterval * time.Duration(1+bits.Len(uint(db.knownNodes()/slowVerifyNodes)))
}

// verifyAll verifies the networks and the membership that have not matched since the last call.
func (db *DB) verifyAll() {
	since := time.Now().Add(-db.verifyInterval() + reapPeriod)
	for _, id := range append(db.syncedNetworks(), "") {
		// Like NetworkDB, try a second node if the first one fails.
		for i := 0; i < 2 && db.ctx.Err() == nil && !db.agreedSince(id, since); i++ {
			n, ok := db.check(id)
			if ok && !db.agreedSince(id, since) {
				db.cfg.Log.Debug("gossip state has not matched another node's recently: syncing", "node", n.Name)
				ids := db.commonNetworks(n.Name)
				_ = db.sync(n.Node, slices.DeleteFunc(ids, func(id string) bool { return db.agreedSince(id, since) }))
			}
		}
	}
}

// check picks a random node on a network, or any node if id is "". If both nodes can have digests it
// probes the node, which compares them. ok is false if this node is alone.
func (db *DB) check(id string) (n nodeState, ok bool) {
	nodes := db.liveNodes()
	if id != "" {
		nodes = db.liveNodesOn(id)
	}
	if len(nodes) == 0 {
		return n, false
	}
	n = nodes[0]
	if !n.isLegacy() && db.currentDigests() != nil {
		db.probe(&n)
	}
	return n, true
}

// agreedSince reports whether a network, or the membership if id is "", has matched another node's
// since t, or is no longer joined.
func (db *DB) agreedSince(id string, t time.Time) bool {
	db.mu.Lock()
	defer db.mu.Unlock()
	if id == "" {
		return db.agreed.After(t)
	}
	n := db.networks[id]
	return n == nil || n.agreed.After(t)
}
