package discovery

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/ovnd/ovnd/internal/util/backoff"
	"github.com/ovnd/ovnd/internal/util/syncs"
)

const (
	// The exponential backoff between attempts to reach a manager goes from minJoinInterval to
	// maxJoinInterval.
	minJoinInterval, maxJoinInterval = 250 * time.Millisecond, 3 * time.Second
	// joinCheckInterval is the longest time between two checks whether a manager is in gossip.
	joinCheckInterval = time.Minute
)

// keepJoined keeps this node in the same gossip cluster as the managers.
func (l *loop) keepJoined(ctx context.Context, g *gossip) {
	pause := backoff.New(minJoinInterval, maxJoinInterval)
	for ctx.Err() == nil {
		wait, nodeLeft := joinCheckInterval, l.nodeLeft
		if l.joinOnce(ctx, g) {
			pause.Reset()
		} else {
			wait, nodeLeft = pause.Next(), nil
		}
		select {
		case <-ctx.Done():
		case <-l.joinNow:
			pause.Reset()
		case <-nodeLeft:
			// Memberlist reports a leave before NetworkDB has removed the node.
			backoff.Sleep(ctx, minJoinInterval)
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
		syncs.Signal(l.reached)
		g.joining.Go(func() { g.resync(ctx) })
	}
	if err != nil {
		l.cfg.Log.Debug("no manager in gossip", "managers", managers, "error", err)
	}
	if len(managers) > 0 {
		return found
	}
	return found || len(known) == 0 || !alone
}

// noteReached makes this node a newcomer on the networks that it joined before another node had
// answered. Their names are learned only now.
func (l *loop) noteReached() {
	if l.gossip == nil {
		return // it is about to start again
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for id, m := range l.gossip.networks {
		if !m.alone {
			continue
		}
		m.alone, m.synced = false, false
		m.newcomer = true
		if n := l.networks[id]; n != nil {
			n.learningUntil = time.Now().Add(learningTimeout)
			l.markDirty(id)
		}
	}
}
