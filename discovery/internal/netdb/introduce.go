package netdb

import (
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/wakeup"
)

/* Introductions

Gossip brings each message to each node about ten times, and a new node causes several waves of it.
So an idle node that joins a large swarm sends its first messages to each node itself, and the
others do not pass them on (introduced.go):

 1. A ping carries memberlist's alive message, and the ack shows that it has arrived.
 2. Compound messages of NetworkDB carry its networks and entries.

Busy nodes get them at once, and again in the next pass. Idle nodes get them in passes, so that they
wake up once for several entries and nodes. Digests find what was lost. */

const (
	// minIntroduceNodes is the size of the smallest swarm to which a node introduces itself.
	minIntroduceNodes = 10
	// introductionTime is the longest time in which an introduction takes new messages.
	introductionTime = 10 * time.Second
	// Passes over busy nodes are minPassInterval apart. For idle nodes that time doubles with the
	// size of the swarm, from passIntervalNodes on.
	minPassInterval, maxPassInterval, passIntervalNodes = time.Second, 4 * time.Second, 32
	// pingGap paces the pings of a pass. maxPings limits those to one node.
	pingGap, maxPings = time.Millisecond, 3
	// maxIntroduced is the number of messages from which an introduction leaves entries to gossip.
	maxIntroduced = 64
)

// An introduction sends this node's first messages to all other nodes.
type introduction struct {
	db        *DB
	stop      func() // makes run finish
	ended     chan struct{}
	strangers chan struct{} // has an element if a busy node has had no pass
	pings     sync.WaitGroup

	mu        sync.Mutex
	finishing bool // it takes no more messages
	messages  []ownMessage
	joins     map[string]uint64     // by network ID: Lamport time of the last join in messages
	nodes     map[string]*recipient // by name
}

// A recipient is the progress of an introduction at one node.
type recipient struct {
	stage stage
	sent  int // messages
}

// A stage says whether another node knows this one.
type stage uint8

const (
	unknown stage = iota
	pinged
	known
)

// introduce starts an introduction, unless one runs. The node called via knows this one already.
func (db *DB) introduce(via string) {
	stop := make(chan struct{})
	in := &introduction{
		db: db, stop: sync.OnceFunc(func() { close(stop) }), ended: make(chan struct{}), strangers: make(chan struct{}, 1),
		joins: make(map[string]uint64), nodes: map[string]*recipient{via: {stage: known}},
	}
	if !db.idle.Load() || !db.introduction.CompareAndSwap(nil, in) {
		return
	}
	db.noteIntroduction(db.knownNodes())
	db.lib.broadcasts.Reset() // or this node would tell the swarm about the swarm's own nodes
	if !db.idle.Load() {
		db.announceMeta() // Reset may have dropped it
		in.stop()
	}
	go in.run(stop)
	go func() {
		if backoff.Sleep(db.ctx, minPassInterval) {
			db.SyncWith(via) // nodes that join at the same moment are missing in each other's first push/pull
		}
	}()
}

// endIntroduction returns when all nodes have been told what they need to accept this node's gossip.
// That takes a round trip, or memberlist's timeout for a ping.
func (db *DB) endIntroduction() {
	if in := db.introduction.Load(); in != nil {
		in.stop()
		<-in.ended
	}
}

func (in *introduction) run(stop <-chan struct{}) {
	defer close(in.ended)
	defer in.db.introduction.Store(nil)
	defer in.finish()
	in.collect()
	in.pass(in.db.busyNodes())
	for end := time.After(introductionTime); ; {
		next := time.Now().Truncate(minPassInterval).Add(minPassInterval)
		select {
		case <-stop:
			return
		case <-end:
			return
		case <-in.strangers:
			in.pass(slices.DeleteFunc(in.db.busyNodes(), func(n nodeState) bool { return !in.isStranger(n.Name) }))
		case <-time.After(time.Until(next)):
			if next.Equal(next.Truncate(passInterval(in.db.knownNodes()))) {
				in.pass(in.db.liveNodes())
			} else {
				in.pass(in.db.busyNodes())
			}
		}
	}
}

// passInterval returns the time between two passes over the idle nodes of a swarm. Passes begin at its
// multiples on the clock, so that a node wakes up once for all that have joined meanwhile.
func passInterval(nodes int) time.Duration {
	interval := minPassInterval
	for ; nodes >= passIntervalNodes && interval < maxPassInterval; nodes /= 2 {
		interval *= 2
	}
	return interval
}

// finish makes the last pass. Later messages stay in gossip's queues.
func (in *introduction) finish() {
	in.collect()
	in.mu.Lock()
	in.finishing = true
	in.mu.Unlock()
	in.pass(in.db.liveNodes())
	in.pings.Wait()
}

// collect takes this node's new messages out of gossip's queues. It reports whether there were any.
func (in *introduction) collect() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.finishing {
		return false
	}
	before := len(in.messages)
	in.db.RLock()
	defer in.db.RUnlock()
	for id, n := range in.db.lib.networks {
		if at, ok := in.joins[id]; !ok || at != n.network.ltime {
			in.joins[id] = n.network.ltime
			in.messages = append(in.messages, ownMessage{network: id})
		}
		if len(in.messages)+n.tableBroadcasts.NumQueued() > maxIntroduced {
			in.stop()
			continue
		}
		for _, entry := range drain(n.tableBroadcasts) {
			in.messages = append(in.messages, ownMessage{id, entry})
		}
	}
	return len(in.messages) > before
}

// sendsJoin reports whether the introduction tells the others that this node is on a network.
func (in *introduction) sendsJoin(id string) bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	_, collected := in.joins[id]
	return collected || !in.finishing
}

// sendNews sends new messages to the busy nodes. The next pass repeats them.
func (in *introduction) sendNews() {
	news := in.collect()
	for _, n := range in.db.busyNodes() {
		if in.isStranger(n.Name) {
			wakeup.Signal(in.strangers)
		} else if news {
			in.send(&n.Node, false)
		}
	}
}

// isStranger reports whether no pass has come to a node yet.
func (in *introduction) isStranger(name string) bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.nodes[name] == nil
}

// pass sends each node the messages that it lacks, after a ping if it may not know this node. All new
// nodes go in the same order.
func (in *introduction) pass(nodes []nodeState) {
	slices.SortFunc(nodes, func(a, b nodeState) int { return strings.Compare(a.Name, b.Name) })
	for _, n := range nodes {
		switch in.advance(n.Name) {
		case known:
			in.send(&n.Node, true)
		case unknown:
			in.pings.Go(func() { in.greet(&n) })
			backoff.Sleep(in.db.ctx, pingGap)
		case pinged:
		}
	}
}

// advance returns the stage of a node. If that is unknown, the caller must greet the node.
func (in *introduction) advance(name string) stage {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.nodes[name] == nil {
		in.nodes[name] = new(recipient)
	}
	was := in.nodes[name].stage
	if was == unknown {
		in.nodes[name].stage = pinged
	}
	return was
}

// greet sends a node this one's alive message, and then the other messages.
func (in *introduction) greet(n *nodeState) {
	for range maxPings {
		in.db.lib.broadcasts.QueueBroadcast(in.db.firstAlive) // memberlist adds its queue to each ping
		if in.db.ping(n) || in.isFinishing() {
			break
		}
	}
	in.mu.Lock()
	in.nodes[n.Name].stage = known // or dead, or its acks are late
	in.mu.Unlock()
	in.send(&n.Node, n.isIdle())
}

func (in *introduction) isFinishing() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.finishing
}

// send sends a node that knows this one the messages that it lacks. Without final they stay due.
func (in *introduction) send(n *memberlist.Node, final bool) {
	var due []ownMessage
	in.mu.Lock()
	if r := in.nodes[n.Name]; r != nil && r.stage == known {
		due = in.messages[r.sent:]
		if final {
			r.sent = len(in.messages)
		}
	}
	in.mu.Unlock()
	for _, packet := range in.db.introductionPackets(n.Name, due) {
		_ = in.db.lib.members.SendBestEffort(n, packet) // digests find the loss
	}
}
