package netdb

import (
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/hashicorp/memberlist"
	"golang.org/x/sync/errgroup"

	"github.com/ovnd/ovnd/internal/wakeup"
)

const (
	// idleTurns is the number of turns of idle nodes for each one that is used.
	idleTurns = 5
	// The live nodes together try to reconnect to a failed node once in a reconnectBackoff-th of
	// the time since its failure, but at least every maxReconnectInterval.
	reconnectBackoff     = 10
	maxReconnectInterval = 5 * time.Minute
	// maxReconnects limits the simultaneous attempts.
	maxReconnects = 4
	// minSleep is the shortest time without a tick that counts as a sleep.
	minSleep = 2 * time.Second
	// maxProbes limits the simultaneous probes of probeAll.
	maxProbes = 32
)

// runProbes detects failures until the DB is closed.
func (db *DB) runProbes() {
	p, interval := prober{db: db}, db.lib.config.ProbeInterval
	last := time.Now().Round(0) // the wall clock, because the monotonic one stops while the machine is suspended
	for range wakeup.AlignedTicks(db.ctx.Done(), interval) {
		longest := interval * time.Duration(db.lib.members.GetHealthScore()+1) // of a probe
		if n, ok := p.next(); ok && p.isDue(&n) {
			db.probe(&n)
		}
		now := time.Now().Round(0)
		if now.Sub(last) > longest+minSleep {
			db.slept.Store(true)
		}
		last = now
	}
}

// seekWitness pings many nodes at once after a sleep, and calls wakeUp at the first answer. Probes are too slow for
// that: they run one at a time, and each failed probe makes the next one a second longer. Unlike a failed probe, a
// failed ping does not make the node a suspect.
func (db *DB) seekWitness() {
	if !db.slept.Load() {
		return
	}
	nodes := db.liveNodes()
	for _, n := range nodes[:min(len(nodes), maxProbes)] {
		go func() {
			switch answers := db.ping(&n); {
			case answers && db.slept.Swap(false):
				db.wakeUp(n.Node)
			case !answers && !n.isIdle() && db.slept.Load(): // all nodes that this one knows may have new names
				db.reconnect(n.Address())
			}
		}()
	}
}

// wakeUp probes all nodes when the first one has answered after a sleep. This node believes in nodes that have ended
// meanwhile, and the others have forgotten them, so no sync says otherwise. It cannot begin sooner: a laptop wakes
// before its network does, and would suspect everybody.
func (db *DB) wakeUp(answered memberlist.Node) {
	// Each point of the score prolongs a probe by a second, and each answer takes a point off.
	for range db.lib.members.GetHealthScore() {
		db.probe(&nodeState{Node: answered, State: memberlist.StateAlive})
	}
	db.probeAll(func(*nodeState) bool { return true })
}

// probeAll probes the live nodes that match, several at once.
func (db *DB) probeAll(match func(*nodeState) bool) {
	var probes errgroup.Group
	probes.SetLimit(maxProbes)
	for _, n := range db.liveNodesWith(match) {
		if db.ctx.Err() == nil {
			probes.Go(func() error { db.probe(&n); return nil })
		}
	}
	_ = probes.Wait()
}

// probe pings a node, also indirectly, and suspects it if it does not answer.
func (db *DB) probe(n *nodeState) {
	probeNode(db.lib.members, n)
	if db.lib.broadcasts.NumQueued() > 0 {
		wakeup.Signal(db.wakeRounds)
	}
}

// A prober takes memberlist's turns: each node has one in each pass over the shuffled list. So a
// node that is not idle gets as many probes as on memberlist's own schedule.
type prober struct {
	db        *DB
	index     int // of the next node in memberlist's list
	idleTurns int
}

// next returns the node whose turn it is. ok is false if this node is alone.
func (p *prober) next() (n nodeState, ok bool) {
	n, ok = p.advance()
	if ok {
		return n, true
	}
	resetNodes(p.db.lib.members) // reaps dead nodes and shuffles
	p.index = 0
	return p.advance()
}

func (p *prober) advance() (n nodeState, ok bool) {
	lib := p.db.lib
	lib.nodeLock.RLock()
	defer lib.nodeLock.RUnlock()
	for p.index < len(*lib.nodes) {
		n := (*lib.nodes)[p.index]
		p.index++
		if n.isLive() && n.Name != p.db.self {
			return *n, true
		}
	}
	return n, false
}

// isDue reports whether a node's turn is used. Suspects are always probed, because confirmations
// shorten the suspicion. So are all nodes while this one doubts its own connectivity.
func (p *prober) isDue(n *nodeState) bool {
	doubtsItself := p.db.lib.members.GetHealthScore() > 0
	if !n.isIdle() || n.State == memberlist.StateSuspect || doubtsItself {
		return true
	}
	p.idleTurns++
	return p.idleTurns%idleTurns == 0
}

// A reconnector tries to reach failed nodes, which may have been cut off rather than dead.
type reconnector struct {
	db       *DB
	failedAt map[string]time.Time // by name
}

// runFollowUps attends to failed nodes, sleeps, suspects and unconfirmed entries until the DB is closed. It is apart
// from the probes, which take up to 8 s each while this node is cut off.
func (db *DB) runFollowUps() {
	r := reconnector{db: db}
	for now := range wakeup.AlignedTicks(db.ctx.Done(), db.lib.config.ProbeInterval) {
		r.tick(now)
		db.seekWitness()
		db.examineSuspects(now)
		db.confirmEntries()
	}
}

// tick starts the attempts of one probe interval.
func (r *reconnector) tick(now time.Time) {
	failed, live := r.db.failedNodes(), r.db.lib.members.NumMembers()
	if r.failedAt == nil {
		r.failedAt = make(map[string]time.Time)
	}
	maps.DeleteFunc(r.failedAt, func(name string, _ time.Time) bool { return failed[name] == "" })
	for name, addr := range failed {
		if r.failedAt[name].IsZero() {
			r.failedAt[name] = now
		}
		if rand.Float64() < reconnectChance(now.Sub(r.failedAt[name]), r.db.lib.config.ProbeInterval, live) {
			r.db.reconnect(addr)
		}
	}
}

// reconnectChance returns the probability that one of the live nodes tries, in one tick, to reach a
// node that failed age ago.
func reconnectChance(age, tick time.Duration, live int) float64 {
	interval := min(max(age/reconnectBackoff, tick), maxReconnectInterval)
	return float64(tick) / float64(interval) / float64(max(live, 1))
}

// Reconnect tries to reach one of the failed nodes now, in the background.
func (db *DB) Reconnect() {
	if addrs := slices.Collect(maps.Values(db.failedNodes())); len(addrs) > 0 {
		db.reconnect(addrs[rand.N(len(addrs))])
	}
}

func (db *DB) reconnect(addr string) { goLimited(db.reconnectSlots, func() { _ = db.join(addr) }) }

// failedNodes returns the addresses of the nodes that left without a word, by name.
func (db *DB) failedNodes() map[string]string {
	db.RLock()
	defer db.RUnlock()
	addrs := make(map[string]string, len(db.lib.failedNodes))
	for name, n := range db.lib.failedNodes {
		addrs[name] = n.Address()
	}
	return addrs
}

// goLimited calls f in a new goroutine, unless slots is full.
func goLimited(slots chan struct{}, f func()) {
	select {
	case slots <- struct{}{}:
		go func() {
			defer func() { <-slots }()
			f()
		}()
	default:
	}
}
