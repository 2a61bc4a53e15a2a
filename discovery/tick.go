package discovery

import (
	"slices"
	"strings"
	"time"

	"github.com/ovnd/ovnd/internal/wakeup"
)

// A tick reads the nodes on each network from NetworkDB, which has no events with them, and does
// the work that depends on time. Ticks follow changes, and go on while such work is pending.
const (
	// lookInterval is the shortest time between two ticks. While a network is young it is
	// learningLookInterval, because clients are waiting.
	lookInterval, learningLookInterval = 200 * time.Millisecond, 20 * time.Millisecond
	// idleLookInterval is the longest time between two ticks. Handshakes cause no event.
	idleLookInterval = 10 * time.Second
)

// A ticker schedules the ticks.
type ticker struct {
	timer      *time.Timer
	last, next time.Time
	learning   bool // a network is young
}

func newTicker() ticker {
	return ticker{timer: time.NewTimer(idleLookInterval), next: time.Now().Add(idleLookInterval)}
}

func (t *ticker) set(next time.Time) {
	t.next = next
	t.timer.Reset(time.Until(next))
}

// tickSoon schedules a tick because something has changed.
func (l *loop) tickSoon() {
	t, gap := &l.ticker, lookInterval
	if t.learning {
		gap = learningLookInterval
	}
	at := time.Now().Add(max(gap-time.Since(t.last), l.collectTime()))
	if at.Before(t.next) {
		t.set(at)
	}
	l.changes = nil
}

// tickNow runs a tick and schedules the next one.
func (l *loop) tickNow() {
	if l.gossip != nil {
		select {
		case <-l.gossip.db.Changes(): // this tick sees them
		default:
		}
	}
	l.tick()
	if l.gossip != nil {
		l.changes = l.gossip.db.Changes()
	}
	t, wait := &l.ticker, max(min(idleLookInterval, l.untilSave()), lookInterval)
	t.last = time.Now()
	pending, learning := l.pendingWork(t.last)
	if pending || learning {
		wait = lookInterval
	}
	t.learning = learning
	t.set(t.last.Add(wait))
}

// pendingWork reports whether work waits for a time or a handshake, and whether a network is young.
func (l *loop) pendingWork(now time.Time) (pending, learning bool) {
	if l.gossip != nil {
		for _, m := range l.gossip.networks {
			pending = pending || len(m.repeatAt)+len(m.contested) > 0 || m.missingRecords.node != ""
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, n := range l.networks {
		pending = pending || n.hasPendingWork() || n.remembers && !l.clustered.IsZero()
		learning = learning || now.Before(n.learningUntil)
	}
	return pending || l.incomplete || l.services.isHandingOver(), learning
}

// hasPendingWork reports whether the network's snapshot or records can change without an event.
func (n *network) hasPendingWork() bool {
	return len(n.delayedDeletes)+len(n.delayedIdentities) > 0 ||
		n.waiting+n.disputes+n.orphans+n.unsigned+n.work.deferred > 0 ||
		n.identitiesInDoubt() || n.returning ||
		len(n.acks.applied) > maxListed
}

func (l *loop) tick() {
	l.updateServices()
	l.reportUnsigned()
	if l.gossip != nil {
		l.saveTableTime()
		l.gossip.repeatForNewcomers()
		if usurpers, present := l.watchCluster(); !present {
			l.saveNews() // before closing, which takes seconds
			l.restart(usurpers)
		} else {
			l.rereadRevocations()
			l.watchNetworks()
			l.echoRevocations()
			l.reannounce()
		}
		if l.incomplete {
			wakeup.Signal(l.wake)
		}
	}
	// Save the addresses to join at once: if this process is killed while the manager
	// is away, the next one has no other way to find the swarm.
	if time.Since(l.lastSave) >= l.saveInterval() || l.peersChanged() {
		l.saveNews()
	}
}

// watchCluster updates the nodes in gossip. present reports whether this node is still among them.
// usurpers are the names of other nodes with its address.
func (l *loop) watchCluster() (usurpers []string, present bool) {
	peers := l.gossip.db.ClusterPeers()
	legacy := l.gossip.db.LegacyNodes()
	nodes := make([]Node, 0, len(peers))
	for _, p := range peers {
		nodes = append(nodes, Node{Name: p.Name, Addr: p.IP, Legacy: legacy[p.Name]})
		if p.Name == l.gossip.self {
			present = true
		} else if p.IP == l.cfg.AdvertiseAddr {
			usurpers = append(usurpers, p.Name)
		}
	}
	slices.SortFunc(nodes, compareNames)
	l.crowded = len(nodes) >= crowdedNodes
	switch {
	case !present:
	case len(nodes) < 2:
		l.clustered = time.Time{}
	case l.clustered.IsZero():
		l.clustered = time.Now()
	}

	// Record the others in any case: if this process is killed before it is back in
	// gossip, the next one joins them.
	l.mu.Lock()
	defer l.mu.Unlock()
	if !slices.Equal(nodes, l.status.Nodes) {
		if !containsAll(nodes, l.status.Nodes) {
			wakeup.Signal(l.nodeLeft)
		}
		l.status.Nodes, l.dirtyPeers = nodes, true
	}
	l.status.Running = l.status.Running || present
	return usurpers, present
}

// containsAll reports whether nodes has each of some. Both are sorted by name.
func containsAll(nodes, some []Node) bool {
	return !slices.ContainsFunc(some, func(n Node) bool {
		_, found := slices.BinarySearchFunc(nodes, n, compareNames)
		return !found
	})
}

func compareNames(a, b Node) int { return strings.Compare(a.Name, b.Name) }

// watchNetworks updates the nodes on each network, and ends what has expired there.
func (l *loop) watchNetworks() {
	l.mu.Lock()
	defer l.mu.Unlock()
	searching := l.searchesLocked() // before reading the members, which a join changes
	for id, m := range l.gossip.networks {
		if n, ok := l.networks[id]; ok && l.watchNetworkLocked(m, n, searching) {
			l.markDirty(id)
		}
	}
}

// watchNetworkLocked reports whether the network needs a new snapshot.
func (l *loop) watchNetworkLocked(m *membership, n *network, searching bool) (changed bool) {
	id, now := n.cfg.ID, time.Now()
	if n.acks.list(now) {
		wakeup.Signal(l.wake)
	}
	members := l.gossip.members(id)
	n.noteMembers(members, l.gossip.active, now)
	if changed = n.setMembers(members); changed && len(n.removedRuns) > 0 {
		l.dirtyPeers = true
	}
	changed = n.setLegacy(l.status.Nodes) || changed
	if n.expire(now, l.gossip.inGossip(id)) {
		l.dirtyPeers, changed = true, true
	}
	changed = n.setEndedTasks(l.services.ended) || changed
	changed = n.expireLost(l.status.Nodes, now) || changed
	synced := m.synced || len(members) < 2
	if synced && n.remembers && l.overdueLocked(m, n) && n.forgetUnconfirmed() {
		l.cfg.Log.Info("removed endpoints of the last run that gossip did not confirm", "network", n.cfg.Name)
		l.dirtyPeers, changed = true, true
	}
	changed = n.updateLearning(searching || !synced, m.joined, now) || changed
	l.gossip.syncMissingRecords(m, n, now)
	return changed
}

// updateLearning ends a network's youth, or prolongs it if an answer of another node is outstanding.
// It reports whether it did either.
func (n *network) updateLearning(outstanding bool, joined, now time.Time) (changed bool) {
	switch {
	case n.learningUntil.IsZero():
		return false
	case !outstanding && n.isLearned():
		n.learningUntil = time.Time{}
		return true
	case outstanding && n.learningUntil.Sub(now) < learningTimeout/2 && now.Sub(joined) < maxLearningTime-learningTimeout:
		n.learningUntil = now.Add(learningTimeout)
		return true
	}
	return false
}

// searchesLocked reports whether no other node has answered yet, but this one has started so
// recently that it may still find one. A node without an earlier run has just talked to a manager,
// and remembers no names to answer with, so it waits longer.
func (l *loop) searchesLocked() bool {
	limit := learningTimeout
	if len(l.saved.Nodes) == 0 {
		limit = maxLearningTime
	}
	return !l.gossip.answered.Load() && len(l.managers)+len(l.saved.Nodes) > 0 && time.Since(l.began) < limit
}

// overdueLocked reports whether gossip has had enough time to confirm the remembered
// endpoints of a network. If all its nodes have been heard, that is the time that a running node
// gives to one that restarts.
func (l *loop) overdueLocked(m *membership, n *network) bool {
	since, limit := l.clustered, l.unconfirmedFor
	switch {
	case !since.IsZero() && n.isLearned():
		limit = min(limit, n.deleteDelay)
	case since.IsZero() && l.services.own != nil:
		since = l.began // all nodes look for a manager, so one that stays alone is not the one that is cut off
	}
	return !since.IsZero() && time.Since(since) > limit && time.Since(m.joined) > limit
}
