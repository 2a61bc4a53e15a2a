package discovery

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/docker/go-events"
	"github.com/moby/moby/v2/daemon/libnetwork/networkdb"

	"github.com/ovnd/ovnd/discovery/internal/netdb"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/wakeup"
)

const (
	// publishDelay is the time in which arriving entries, thousands in a bulk sync, are
	// collected for one snapshot.
	publishDelay = 10 * time.Millisecond
	// An idle node in a swarm of crowdedNodes collects them for crowdedPublishDelay: a snapshot costs
	// more there, and most entries are those of other idle nodes.
	crowdedNodes, crowdedPublishDelay = 32, 100 * time.Millisecond
	// The minimum time between two writes of peersFile is saveIntervalPerNode for each node in gossip,
	// because the file grows with them, but from minSaveInterval to maxSaveInterval.
	saveIntervalPerNode              = 200 * time.Millisecond
	minSaveInterval, maxSaveInterval = 2 * time.Second, time.Minute
	// learningTimeout limits the time for learning the names on a network that was just
	// joined. After a kill, gossip starts about a second late. Clients wait that long
	// for an answer.
	learningTimeout = 4 * time.Second
	// maxLearningTime replaces it while an answer of another node is outstanding: the machine
	// or its line may be slow.
	maxLearningTime = 15 * time.Second
	// rememberedTTL is how long endpoints are remembered for a network that has not been
	// joined since the start.
	rememberedTTL = 2 * time.Minute
	// maxSavedNodes limits the number of saved addresses.
	maxSavedNodes = 16
)

// A loop is one call of Run. Its goroutine is the only one that uses NetworkDB.
type loop struct {
	*Discovery
	gossip  *gossip // nil until there are keys
	events  <-chan events.Event
	reports <-chan netdb.Report
	changes <-chan struct{} // of the nodes in gossip; nil while a tick is due anyway
	reached chan struct{}   // has an element if a node that was alone has joined others

	former        []string        // gossip names of earlier runs that other nodes may consider alive
	began         time.Time       // when Run did
	clustered     time.Time       // since when other nodes are in gossip; zero: this node is alone
	dirty         map[string]bool // networks to publish
	delay         *time.Timer     // fires collectTime after the first became dirty
	idle, crowded bool            // this node is idle; gossip has crowdedNodes
	incomplete    bool            // the last reconcile has to be repeated
	lastSave      time.Time
	savedAddrs    []string // the addresses to join in the last saved file
	deletions     bool     // entries of encrypted networks were deleted since their values were read //lockcheck:ignore only the loop uses it

	ticker ticker

	failed map[netip.Addr]bool // nodes that memberlist declared dead, by gossip address
}

func newLoop(d *Discovery) *loop {
	l := &loop{
		Discovery: d,
		reached:   make(chan struct{}, 1),
		began:     time.Now(),
		dirty:     make(map[string]bool),
		failed:    make(map[netip.Addr]bool),
		delay:     time.NewTimer(time.Hour),
		ticker:    newTicker(),
	}
	l.delay.Stop()
	return l
}

// Run takes part in gossip until ctx ends. Then it announces that this node leaves, and
// returns nil within ten seconds. It starts gossip as soon as there are keys. It
// returns an error only if the port cannot be used.
func (d *Discovery) Run(ctx context.Context) error {
	l := newLoop(d)
	ctx, cancel := context.WithCancel(ctx)
	defer l.stop()
	defer cancel()

	if name := l.saved.Name; name != "" {
		l.former = []string{name}
	}
	wakeup.Signal(d.wake)
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-d.wake:
			if err := l.reconcile(ctx); err != nil {
				return err
			}
			l.tickSoon()
		case ev := <-l.events:
			l.learn(ev.(networkdb.WatchEvent))
			l.tickSoon()
		case r := <-l.reports:
			l.learnReport(r)
		case <-l.changes:
			l.tickSoon()
		case <-l.delay.C:
			if time.Until(l.ticker.next) < publishDelay {
				l.tickNow() // its changes go into the same snapshots
			}
			l.publishDirty()
		case <-l.reached:
			l.noteReached()
			l.tickNow() // saves the addresses of the others, in case this process is killed now
		case <-l.ticker.timer.C:
			l.tickNow()
			l.publishDirty()
		}
	}
}

// reconcile makes this node's entries in NetworkDB equal to what the node wants to
// announce.
func (l *loop) reconcile(ctx context.Context) error {
	keys, entries := l.wanted()
	if len(keys) == 0 {
		return nil
	}
	if l.gossip == nil {
		if err := l.start(ctx, keys); err != nil {
			return err
		}
	}
	l.gossip.setKeys(keys)
	l.idle = l.isIdle()
	l.gossip.db.SetIdle(l.idle)
	l.incomplete = !l.gossip.apply(entries)
	l.noteQueued()
	l.learnJoined()
	return nil
}

// isIdle reports whether this node is a worker without endpoints that accept connections. The
// other nodes then need not notice its failure at once.
func (d *Discovery) isIdle() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, n := range d.networks {
		for _, ep := range n.local {
			if ep.Kind == directory.Task && !ep.ClientOnly {
				return false
			}
		}
	}
	return d.services.own == nil
}

// noteQueued tells each network how much gossip has been given to send since the last call.
func (l *loop) noteQueued() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for id, m := range l.gossip.networks {
		if n, ok := l.networks[id]; ok && m.queued > 0 {
			n.acks.noteQueued(m.queued, time.Now())
		}
		m.queued = 0
	}
}

// learnJoined reads the entries of networks that were joined since the last call.
// NetworkDB reports each entry once, and this node may still be on a network in
// NetworkDB that it has left and joined again; see [gossip.leaveReleased].
func (l *loop) learnJoined() {
	var joined []string
	l.mu.Lock()
	for id, n := range l.networks {
		if !n.caughtUp {
			n.caughtUp = true
			joined = append(joined, id)
			l.ticker.learning = true
		}
	}
	l.mu.Unlock()
	for _, id := range joined {
		for _, t := range (entry{}).tables() {
			for key, e := range l.gossip.db.GetTableByNetwork(t.table, id) {
				ev := networkdb.WatchEvent{Table: t.table, NetworkID: id, Key: key, Value: e.Value}
				if !l.gossip.noteContested(ev) {
					l.learn(ev)
				}
			}
		}
	}
}

// start starts gossip.
func (l *loop) start(ctx context.Context, keys []Key) error {
	l.mu.Lock()
	name, nodes := l.name, slices.Concat(l.managers, l.saved.Nodes)
	l.mu.Unlock()
	for _, former := range l.former {
		if ctx.Err() == nil {
			leaveForFormer(&l.cfg, former, keys, nodes)
		}
	}
	l.former = nil

	g, err := startGossip(&l.cfg, name, keys)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	unwatch := g.cancel
	g.cancel = func() { cancel(); unwatch() }
	g.joining.Go(func() { l.keepJoined(ctx, g) })
	l.gossip, l.events, l.reports = g, g.events.C, g.db.Reports()
	l.cfg.Log.Info("gossip started", "name", name, "addr", netip.AddrPortFrom(l.cfg.AdvertiseAddr, l.cfg.Port))

	// Save the name at once: if this process is killed, the next one must know it.
	l.mu.Lock()
	l.saved.Name, l.dirtyPeers = name, true
	g.firstRun = l.firstRun
	l.mu.Unlock()
	l.saveNews()
	return nil
}

// restart starts gossip again under another name. That is necessary if NetworkDB
// considers an earlier run of this node, with one of the names in former, the newer
// one, and has removed this node.
func (l *loop) restart(former []string) {
	l.cfg.Log.Warn("restarting gossip: other nodes confused this run of the node with the last one", "former", former)
	l.gossip.close()
	l.gossip, l.events, l.reports, l.changes = nil, nil, nil, nil
	l.former = former
	l.mu.Lock()
	l.services.forgetAll()
	l.mu.Unlock()
	l.rename(directory.NewName()) // known endpoints have to be confirmed again
	wakeup.Signal(l.wake)
}

// learn handles an event of NetworkDB.
func (l *loop) learn(ev networkdb.WatchEvent) {
	if ev.Table == revocationTable {
		l.learnRevocation(ev)
		return
	}
	if ev.Table == serviceTable {
		l.learnService(ev)
		return
	}
	if ev.Table == networkdb.NodeTable {
		l.noteNode(ev)
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	n, ok := l.networks[ev.NetworkID]
	if !ok {
		return // the network was just left
	}
	guarded := n.opts.Encrypted || ev.Table == identityTable
	if guarded && l.gossip.noteContested(ev) {
		return
	}
	if n.opts.Encrypted && ev.Table == peerTable && ev.Value == nil {
		l.deletions = true
	}
	if l.delaysDeleteLocked(n, ev) {
		return
	}
	changed, err := n.learn(ev.Table, ev.Key, ev.Value)
	if err != nil {
		l.refused(n.cfg.Name, ev.Key, err)
	}
	if ev.Table == appliedTable {
		l.notifyLocked()
	}
	if !changed {
		return
	}
	l.dirtyPeers = true
	l.markDirty(ev.NetworkID)
}

// refused counts a bad record. It logs at most one per minute.
func (l *loop) refused(network, key string, err error) {
	l.bad.Add(1)
	l.badLog.Do(func() {
		l.cfg.Log.Warn("gossip record refused", "network", network, "key", key, "error", err)
	})
}

// collectTime returns the time from a change to the tick and the snapshot that follow from it.
func (l *loop) collectTime() time.Duration {
	if l.idle && l.crowded && !l.ticker.learning {
		return crowdedPublishDelay
	}
	return publishDelay
}

func (l *loop) markDirty(id string) {
	if len(l.dirty) == 0 {
		l.delay.Reset(l.collectTime())
	}
	l.dirty[id] = true
}

func (l *loop) publishDirty() {
	l.delay.Stop()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.deletions && l.gossip != nil {
		l.learnReleasesLocked()
	}
	for id := range l.dirty {
		n, ok := l.networks[id]
		if ok && n.isThrottled() {
			continue
		}
		delete(l.dirty, id)
		if ok {
			l.publishLocked(n)
		}
	}
	if len(l.dirty) > 0 {
		l.delay.Reset(publishDelay)
	}
}

// stop ends Run: it saves the known endpoints and nodes, and leaves gossip.
func (l *loop) stop() {
	l.delay.Stop()
	l.ticker.timer.Stop()
	defer l.awaitKeysSaved(keySaveTimeout)
	l.saveNews()
	if l.gossip == nil {
		return
	}
	l.saveTableTime()
	l.gossip.releaseAll()
	left := l.gossip.close()
	l.mu.Lock()
	if left {
		l.saved.Name, l.dirtyPeers = "", true
	}
	l.mu.Unlock()
	l.saveNews()
	l.mu.Lock()
	l.status = Status{}
	l.mu.Unlock()
}
