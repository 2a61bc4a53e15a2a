package discovery

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
)

// NetworkDB sends an entry for about a second, to the nodes that it knows on the network, and these
// accept it only if they know its owner. On a busy machine it takes longer until all know a new
// node. This file makes up for that sooner than the repairs of package netdb, which wait for a
// pause in gossip.

const (
	// crossingWindow is the time after joining a network in which other new nodes may
	// have joined at the same moment.
	crossingWindow = 5 * time.Second
	// maxRepeats limits the endpoints of a network that a node repeats for each new
	// node. At some 35 records a second that takes two seconds.
	maxRepeats = 64
	// resyncTimeout is the time that a resync is assumed to take.
	resyncTimeout = time.Second
	// A node whose records are missing is asked for them after untoldDelay, and a random part of
	// untoldJitter for each node on the network, so that not all ask at once. While this node
	// is learning the network itself, it waits for learningUntoldDelay only.
	untoldDelay, untoldJitter = time.Second, 100 * time.Millisecond
	learningUntoldDelay       = 300 * time.Millisecond
)

// resyncDelays are the delays after which a node that has joined the others syncs the membership
// with legacy nodes again.
var resyncDelays = [...]time.Duration{time.Second, 3 * time.Second}

// resync makes sure that legacy nodes know this one, which has just joined.
func (g *gossip) resync(ctx context.Context) {
	for _, pause := range resyncDelays {
		if backoff.Sleep(ctx, pause) {
			g.db.Greet(ctx, maxSavedNodes)
		}
	}
}

// afterResyncs returns the times at which a node that joined the others at begin has resynced.
func afterResyncs(begin time.Time) (at []time.Time) {
	begin = begin.Add(resyncTimeout)
	for _, pause := range resyncDelays {
		begin = begin.Add(pause)
		at = append(at, begin)
	}
	return at
}

// repeatForNewcomers gossips this node's entries again where they may have been missed.
//
// Legacy nodes neither ask for missing records nor compare digests. So a node repeats its entries
// when it meets one on a network, at once and after each resync. It does not if it has many entries
// and has been on the network for a while.
//
// A node also repeats its entries after its first sync if it was alone before, or has run before. By
// then its clock in NetworkDB is later than those of the others. Entries from before count as outdated
// if an earlier run has announced the same ones, and the others have not seen it leave: it lost its
// address, and they keep its entries for half an hour in case it returns.
func (g *gossip) repeatForNewcomers() {
	now, legacy := time.Now(), g.db.LegacyNodes()
	for id, m := range g.networks {
		nodes, few := g.nodesOf(id), len(m.entries) <= maxRepeats
		turnedUp := slices.ContainsFunc(nodes, func(n string) bool { return legacy[n] && !slices.Contains(m.nodes, n) })
		m.nodes = nodes
		if turnedUp && (few || now.Sub(m.joined) <= crossingWindow) {
			m.repeatAt = append([]time.Time{now}, afterResyncs(now)...)
		}
		repeat := false
		if !m.synced && g.db.Synced(id) {
			m.synced, repeat = true, !m.fresh && (m.newcomer || few)
			m.alone = m.alone && g.answered.Load() // or else the other node has joined this one
		}
		if len(m.repeatAt) > 0 && !m.repeatAt[0].After(now) {
			m.repeatAt, repeat = m.repeatAt[1:], true
		}
		if repeat {
			g.repeatAll(id, m)
		}
	}
}

// missingRecords tracks the nodes on a network whose records have not arrived.
type missingRecords struct {
	node  string // gossip name of the one to ask next; "": none
	askAt time.Time
	asked map[string]bool // each node is asked once
}

// syncMissingRecords syncs a network with a node on it whose records are overdue.
func (g *gossip) syncMissingRecords(m *membership, n *network, now time.Time) {
	u := &m.missingRecords
	var missing []string
	for vtep, name := range n.members {
		if m.synced && name != g.self && !u.asked[name] && !n.hasTold(vtep, name) {
			missing = append(missing, name)
		}
	}
	switch {
	case len(missing) == 0:
		u.node = ""
	case !slices.Contains(missing, u.node):
		u.node, u.askAt = missing[0], now.Add(learningUntoldDelay)
		if !now.Before(n.learningUntil) {
			u.askAt = now.Add(untoldDelay + rand.N(untoldJitter*time.Duration(len(n.members))))
		}
	case now.After(u.askAt):
		maps.DeleteFunc(u.asked, func(name string, _ bool) bool { return !slices.Contains(m.nodes, name) })
		if u.asked == nil {
			u.asked = make(map[string]bool)
		}
		u.asked[u.node] = true
		g.log.Debug("records of a node are missing: syncing", "node", u.node, "network", n.cfg.Name)
		g.db.SyncWith(u.node, n.cfg.ID)
	}
}
