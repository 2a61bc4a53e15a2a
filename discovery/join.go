package discovery

import (
	"context"
	"slices"
	"time"

	"github.com/moby/moby/v2/daemon/libnetwork/networkdb"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/wakeup"
)

const (
	// Attempts to reach a manager begin minJoinInterval apart, and with exponential backoff up to maxJoinInterval.
	// A new one does not wait for the last, whose SYN the kernel repeats ever more rarely.
	minJoinInterval, maxJoinInterval = 250 * time.Millisecond, 3 * time.Second
	// joinCheckInterval is the longest time between two checks whether a manager is in gossip.
	joinCheckInterval = time.Minute
)

// keepJoined keeps this node in the same gossip cluster as the managers.
func (l *loop) keepJoined(ctx context.Context, g *gossip) {
	pause, reached := backoff.New(minJoinInterval, maxJoinInterval), false
	for settled := false; ctx.Err() == nil; {
		began, done := time.Now(), l.joinOnce(g)
		// The node that has answered may be leaving, so the first success is checked once more.
		wait, nodeLeft := maxJoinInterval, l.nodeLeft
		switch {
		case !done:
			wait, nodeLeft = pause.Next()-time.Since(began), nil
		case settled:
			wait = joinCheckInterval
			pause.Reset()
		}
		if !reached && g.answered.Load() {
			reached = true
			l.cfg.Log.Info("gossip joined", "nodes", len(g.db.ClusterPeers()))
			wakeup.Signal(l.reached)
			g.joining.Go(func() { g.resync(ctx) })
		}
		settled = false
		select {
		case <-ctx.Done():
		case <-l.joinNow:
			pause.Reset()
		case <-nodeLeft:
		case <-time.After(wait):
			settled = done
		}
	}
}

// joinOnce tries to reach a manager unless one is in gossip. A manager tries to reach all others, because each
// side of a partition may have one. If no manager answers, the node tries other nodes. It reports whether no
// further attempt is needed.
func (l *loop) joinOnce(g *gossip) bool {
	l.mu.Lock()
	managers, known, isManager := l.managers, l.saved.Nodes, l.services.own != nil
	l.mu.Unlock()

	peers, first := g.db.ClusterPeers(), !g.answered.Load()
	missing := slices.DeleteFunc(slices.Clone(managers), func(host string) bool {
		return !first && slices.ContainsFunc(peers, func(p networkdb.PeerInfo) bool { return p.IP.String() == host })
	})
	hasManager := len(missing) < len(managers)
	if hasManager && (!isManager || len(missing) == 0) {
		return true
	}
	if len(missing) > 0 {
		err := g.join(missing, l.cfg.Port, maxJoinInterval)
		if err == nil {
			return !isManager || len(missing) == 1
		}
		l.cfg.Log.Debug("the managers do not answer gossip", "managers", missing, "error", err)
	}
	alone := len(peers) < 2 || first
	switch {
	case alone && len(known) > 0:
		return g.join(known, l.cfg.Port, maxJoinInterval) == nil && len(managers) == 0
	case len(managers) > 0 && !hasManager:
		g.db.Reconnect() // otherwise the managers would unite the sides of a partition
	}
	return len(managers) == 0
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
