package discovery

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/docker/go-events"
	"github.com/moby/moby/v2/daemon/libnetwork/networkdb"

	"github.com/ovnd/ovnd/discovery/directory"
)

const (
	// lookInterval is the time between two requests to NetworkDB for the nodes on each
	// network. NetworkDB reports no events about them.
	lookInterval = 200 * time.Millisecond
	// publishDelay is the time in which arriving entries, thousands in a bulk sync, are
	// collected for one snapshot.
	publishDelay = 10 * time.Millisecond
	// saveInterval is the minimum time between two writes of peersFile.
	saveInterval = 2 * time.Second
	// joinInterval is the time between two checks whether a manager is in gossip, and
	// the longest delay between two attempts to reach one. minJoinInterval is the shortest
	// delay.
	joinInterval    = 10 * time.Second
	minJoinInterval = 250 * time.Millisecond
	// learningTimeout limits the time for learning the names on a network that was just
	// joined. After a kill, gossip starts about a second late. Clients wait that long
	// for an answer.
	learningTimeout = 4 * time.Second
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
	reached chan struct{} // has an element if a node that was alone has joined others

	former      []string        // gossip names of earlier runs that other nodes may consider alive
	began       time.Time       // when Run did
	clustered   time.Time       // since when other nodes are in gossip; zero: this node is alone
	dirty       map[string]bool // networks to publish
	delay       *time.Timer     // fires publishDelay after the first became dirty
	incomplete  bool            // the last reconcile has to be repeated
	lastSave    time.Time
	savedAddrs  []string  // the addresses to join in the last saved file
	deletedRead time.Time // when the deleted entries were last read //lockcheck:ignore only the loop uses it
	deletions   bool      // entries of encrypted networks were deleted since //lockcheck:ignore only the loop uses it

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

	tick := time.NewTicker(lookInterval)
	defer tick.Stop()
	if name := l.saved.Name; name != "" {
		l.former = []string{name}
	}
	signal(d.wake)
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-d.wake:
			if err := l.reconcile(ctx); err != nil {
				return err
			}
		case ev := <-l.events:
			l.learn(ev.(networkdb.WatchEvent))
		case <-l.delay.C:
			l.publishDirty()
		case <-l.reached:
			if l.gossip != nil { // nil: it is about to start again
				l.tick() // saves the addresses of the others, in case this process is killed now
			}
			if l.gossip != nil {
				l.gossip.rejoin()
				signal(d.wake)
			}
		case <-tick.C:
			l.tick()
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
	l.incomplete = !l.gossip.apply(entries)
	l.noteQueued()
	l.learnJoined()
	return nil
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
	l.gossip, l.events = g, g.events.C
	l.cfg.Log.Info("gossip started", "name", name, "addr", netip.AddrPortFrom(l.cfg.AdvertiseAddr, l.cfg.Port))

	// Save the name at once: if this process is killed, the next one must know it.
	l.mu.Lock()
	l.saved.Name, l.dirtyPeers = name, true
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
	l.gossip, l.events, l.former = nil, nil, former
	l.mu.Lock()
	l.services.forgetAll()
	l.mu.Unlock()
	l.rename(directory.NewName()) // known endpoints have to be confirmed again
	signal(l.wake)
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
	if (n.opts.Encrypted || ev.Table == identityTable) && l.gossip.noteContested(ev) {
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

func (l *loop) markDirty(id string) {
	if len(l.dirty) == 0 {
		l.delay.Reset(publishDelay)
	}
	l.dirty[id] = true
}

func (l *loop) publishDirty() {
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

// tick does the work for which NetworkDB has no events, and the work that depends on
// time.
func (l *loop) tick() {
	l.updateServiceNames()
	l.reportUnsigned()
	if l.gossip != nil {
		l.gossip.repeatForNewcomers()
		if usurpers, present := l.watchCluster(); !present {
			l.saveNews() // before closing, which takes seconds
			l.restart(usurpers)
		} else {
			l.reannounce()
			l.rereadRevocations()
		}
		if l.incomplete {
			signal(l.wake)
		}
	}
	// Save the addresses to join at once: if this process is killed while the manager
	// is away, the next one has no other way to find the swarm.
	if time.Since(l.lastSave) >= saveInterval || l.peersChanged() {
		l.saveNews()
	}
}

// watchCluster updates the nodes in gossip and on each network, and removes remembered
// endpoints that gossip should have confirmed by now. present reports whether this node
// is still in gossip. usurpers are the names of other nodes with its address.
func (l *loop) watchCluster() (usurpers []string, present bool) {
	peers := l.gossip.db.ClusterPeers()
	nodes := make([]Node, 0, len(peers))
	for _, p := range peers {
		nodes = append(nodes, Node{Name: p.Name, Addr: p.IP})
		if p.Name == l.gossip.self {
			present = true
		} else if p.IP == l.cfg.AdvertiseAddr {
			usurpers = append(usurpers, p.Name)
		}
	}
	slices.SortFunc(nodes, func(a, b Node) int { return strings.Compare(a.Name, b.Name) })
	if !present {
		// Record the others anyway: if this process is killed before it is back in
		// gossip, the next one joins them.
		l.mu.Lock()
		defer l.mu.Unlock()
		if !slices.Equal(nodes, l.status.Nodes) {
			l.status.Nodes, l.dirtyPeers = nodes, true
		}
		return usurpers, false
	}
	switch {
	case len(nodes) < 2:
		l.clustered = time.Time{}
	case l.clustered.IsZero():
		l.clustered = time.Now()
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	if !slices.Equal(nodes, l.status.Nodes) {
		l.status.Nodes = nodes
		l.dirtyPeers = true
	}
	l.status.Running = true
	for id, m := range l.gossip.networks {
		n, ok := l.networks[id]
		if !ok {
			continue
		}
		if n.acks.list(time.Now()) {
			signal(l.wake)
		}
		members := l.gossip.members(id)
		n.noteMembers(members, l.gossip.active, time.Now())
		changed := n.setMembers(members)
		if n.expire(time.Now(), l.gossip.inGossip(id)) {
			l.dirtyPeers, changed = true, true
		}
		if l.overdue(m) && n.forgetUnconfirmed() {
			l.cfg.Log.Info("removed endpoints of the last run that gossip did not confirm", "network", n.cfg.Name)
			l.dirtyPeers, changed = true, true
		}
		if !n.learningUntil.IsZero() && !l.searchesLocked(m) && n.isLearned() {
			n.learningUntil, changed = time.Time{}, true
		}
		if changed {
			l.markDirty(id)
		}
	}
	return usurpers, true
}

// searchesLocked reports whether this node was alone when it joined a network, but has
// started so recently that it may still find other nodes.
func (l *loop) searchesLocked(m *membership) bool {
	return m.alone && len(l.managers)+len(l.saved.Nodes) > 0 && time.Since(l.began) < learningTimeout
}

// overdue reports whether gossip has had enough time to confirm the remembered
// endpoints of a network.
func (l *loop) overdue(m *membership) bool {
	return !l.clustered.IsZero() && m.synced.Load() &&
		time.Since(l.clustered) > l.unconfirmedFor && time.Since(m.joined) > l.unconfirmedFor
}

// keepJoined keeps this node in the same gossip cluster as the managers.
func (l *loop) keepJoined(ctx context.Context, g *gossip) {
	pause := minJoinInterval
	for ctx.Err() == nil {
		ok := l.joinOnce(ctx, g)
		wait := joinInterval
		if ok {
			pause = minJoinInterval
		} else {
			wait, pause = pause, min(2*pause, joinInterval)
		}
		select {
		case <-ctx.Done():
		case <-l.joinNow:
			pause = minJoinInterval
		case <-time.After(wait):
		}
	}
}

// joinOnce tries to reach a manager unless one is in gossip. If none answers and this
// node is alone, it tries the nodes of its last run. It reports whether no further
// attempt is needed.
func (l *loop) joinOnce(ctx context.Context, g *gossip) bool {
	l.mu.Lock()
	managers, known := l.managers, l.saved.Nodes
	l.mu.Unlock()

	peers := g.db.ClusterPeers()
	first := !g.answered.Load()
	for _, p := range peers {
		if !first && slices.Contains(managers, p.IP.String()) {
			return true
		}
	}
	alone := len(peers) < 2 || first
	var err error
	if len(managers) > 0 {
		err = g.join(managers, l.cfg.Port)
	}
	found := len(managers) > 0 && err == nil
	if !found && alone && len(known) > 0 {
		err = cmp.Or(g.join(known, l.cfg.Port), err)
	}
	if first && g.answered.Load() {
		l.cfg.Log.Info("gossip joined", "nodes", len(g.db.ClusterPeers()))
		signal(l.reached)
		g.joining.Go(func() { l.resync(ctx, g) })
	}
	if err != nil {
		l.cfg.Log.Debug("no manager in gossip", "managers", managers, "error", err)
	}
	return found || len(managers) == 0 && (len(known) == 0 || !alone)
}

// resync exchanges networks with the other nodes again, some time after this node has
// joined them.
func (l *loop) resync(ctx context.Context, g *gossip) {
	for _, pause := range resyncDelays {
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
		var others []string
		for _, p := range g.db.ClusterPeers() {
			if p.IP != l.cfg.AdvertiseAddr && len(others) < maxSavedNodes {
				others = append(others, p.IP.String())
			}
		}
		if len(others) == 0 {
			continue
		}
		if err := g.join(others, l.cfg.Port); err != nil {
			l.cfg.Log.Debug("other nodes do not answer", "nodes", others, "error", err)
		}
	}
}

// stop ends Run: it saves the known endpoints and nodes, and leaves gossip.
func (l *loop) stop() {
	l.delay.Stop()
	l.saveNews()
	if l.gossip == nil {
		return
	}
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
