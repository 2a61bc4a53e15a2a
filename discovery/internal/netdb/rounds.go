package netdb

import (
	"slices"
	"time"

	"golang.org/x/time/rate"

	"github.com/ovnd/ovnd/internal/backoff"
)

const (
	// coalesceDelay is the time in which messages are collected for an early round. It also lets
	// memberlist's handler process a packet that has just arrived.
	coalesceDelay = 3 * time.Millisecond
	// earlyRate limits the early rounds per second, and earlyBurst those in a row.
	earlyRate, earlyBurst = 2, 2
	// leavePollInterval is the time between two looks at the queues during Close, and between two rounds.
	leavePollInterval = 20 * time.Millisecond
	// A node passes on the entries of others in relayRounds rounds, to three nodes each. From
	// largeNetwork nodes on, NetworkDB would double that. Here it is largeRelayRounds: a node gets
	// an entry nine times on average, so it misses one in 8,000, which a repair then brings.
	relayRounds, largeNetwork, largeRelayRounds = 4, 10, 3
)

// A gossiper sends gossip rounds while its queues hold something.
type gossiper struct {
	queued   func() int
	send     func()
	interval time.Duration
	early    *rate.Limiter

	last time.Time // of the last round
	left int       // messages that have taken part in a round
	seen int       // messages at the end of the last call of run
}

// run sends a round if one is due, or early if the queues have new messages. It returns the time
// until the next round, or 0 if the queues are empty.
func (g *gossiper) run(now time.Time) time.Duration {
	queued := g.queued()
	g.left = min(g.left, queued)
	due := now.Sub(g.last) >= g.interval
	if !due && queued > g.left {
		due = g.early.AllowN(now, 1)
	}
	if queued > 0 && due {
		g.send()
		queued = g.queued()
		g.last, g.left = now, queued
	}
	g.seen = queued
	if queued == 0 {
		return 0
	}
	return g.interval - now.Sub(g.last)
}

// hasNews reports whether the queues have grown since the last call of run.
func (g *gossiper) hasNews() bool { return g.queued() > g.seen }

// runRounds sends gossip until the DB is closed. Nodes and their networks go first, because a
// node drops the entries of an owner that it does not know to be on the network.
func (db *DB) runRounds() {
	gossipers := []*gossiper{
		{queued: db.queuedForMembers, send: func() { gossipMembers(db.lib.members) }},
		{queued: db.queuedForTables, send: db.sendTables},
	}
	for _, g := range gossipers {
		g.interval, g.early = db.lib.config.GossipInterval, rate.NewLimiter(earlyRate, earlyBurst)
	}
	for {
		if in := db.introduction.Load(); in != nil {
			in.sendNews()
		}
		var next time.Duration
		for _, g := range gossipers {
			if db.leaving.Load() {
				g.interval = leavePollInterval
			}
			wait := g.run(time.Now())
			sooner := next == 0 || wait < next
			if wait > 0 && sooner {
				next = wait
			}
		}
		db.startFirstSyncs()
		if !db.awaitRound(next, gossipers) {
			return
		}
	}
}

// awaitRound waits until the next round is due after wait, or an early one may be. wait is 0 if the
// queues are empty. It returns false after Close.
func (db *DB) awaitRound(wait time.Duration, gossipers []*gossiper) bool {
	var due <-chan time.Time
	received := db.received
	if wait > 0 {
		due, received = time.After(wait), nil
	}
	for {
		select {
		case <-due:
			return true
		case <-received:
			return backoff.Sleep(db.ctx, coalesceDelay)
		case <-db.wakeRounds:
			// Most messages are duplicates.
			if slices.ContainsFunc(gossipers, (*gossiper).hasNews) {
				return backoff.Sleep(db.ctx, coalesceDelay)
			}
			db.startFirstSyncs()
		case <-db.ctx.Done():
			return false
		}
	}
}

// queuedForMembers returns the number of messages about nodes and their networks. They stay queued
// while this node is alone, and do not count then.
func (db *DB) queuedForMembers() int {
	if db.knownNodes() < 2 {
		return 0
	}
	return db.lib.broadcasts.NumQueued() + db.lib.networkBroadcasts.NumQueued() + db.lib.nodeBroadcasts.NumQueued()
}

// queuedForTables returns the number of entries to send. An idle node keeps its few while it is alone.
func (db *DB) queuedForTables() (queued int) {
	if db.idle.Load() && db.knownNodes() < 2 {
		return 0
	}
	db.RLock()
	defer db.RUnlock()
	for _, n := range db.lib.networks {
		queued += n.tableBroadcasts.NumQueued() + n.tableRebroadcasts.NumQueued()
	}
	return queued
}

// sendTables sends a round on each network. Only these rounds read the queues' settings.
func (db *DB) sendTables() {
	for id, news := range db.takeNews() {
		db.sendDirectly(id, news)
	}
	db.RLock()
	for id, n := range db.lib.networks {
		q := n.tableRebroadcasts
		q.NumNodes = func() int { return 1 } // then RetransmitMult is the number of rounds
		q.RetransmitMult = relayRounds
		if len(db.lib.networkNodes[id]) >= largeNetwork {
			q.RetransmitMult = largeRelayRounds
		}
	}
	db.RUnlock()
	gossipTables(db.NetworkDB)
}
