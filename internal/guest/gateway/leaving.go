package gateway

import (
	"context"
	"slices"
	"time"

	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/util/backoff"
	"github.com/ovnd/ovnd/internal/util/syncs"
)

// An instance of a service is reached through the manager of its guest. This file keeps it in service when that
// manager goes, if the swarm has others.
//
// A manager that stops asks its sidecars to move first, and waits for them. Each joins another manager as a second
// guest, and drains its instance here only when the new one is ready.
//
// A manager that is killed cannot ask. Its guests notice, and connect to another one. If the dead manager was the
// leader, raft accepts no new lease for ten seconds or more. So the new manager adopts the lease that the instance had:
// it holds nothing but addresses, and its name ties it to this guest. From then on the lease's field Manager is out of
// date, and the guest's record says which manager uses it.

const (
	// leaveInterval is the time between two looks at the instances that are to move.
	leaveInterval = 50 * time.Millisecond
	// announceTime is how long the other nodes may still send connections to an instance that has begun to drain.
	announceTime = time.Second
	// adoptionTime is how long a guest's record may lag behind an adoption: an election, and a sweep.
	adoptionTime = 3 * sweepInterval
)

// Leave refuses new guests, and returns when the sidecars that can move have done so, or ctx has ended. It does
// nothing if there is no other manager to move to.
func (g *Gateway) Leave(ctx context.Context) {
	isOther := func(m model.ManagerOutline) bool { return m.ID != g.cfg.Swarm.NodeID() && !m.Down }
	if !g.hasSessions() || !g.cfg.Swarm.HasLeader() || !slices.ContainsFunc(g.cfg.Swarm.Outline().Managers, isOther) {
		return
	}
	g.leaving.Store(true)
	for _, s := range g.allSessions() {
		syncs.Signal(s.wake)
	}
	for slices.ContainsFunc(g.allReplacements(), (*Replacement).hasToMove) && backoff.Sleep(ctx, leaveInterval) { //nolint:revive // it only waits
	}
}

// hasToMove reports whether r is an instance that will move, and may still get or have connections.
func (r *Replacement) hasToMove() bool {
	if !r.moves.Load() {
		return false
	}
	since := r.drainingSince.Load()
	return since == nil || time.Since(*since) < announceTime || r.Active() > 0
}

// leavingNews returns the message that asks the guest to move, or none.
func (s *session) leavingNews() []*wire.Message {
	if !s.moves || s.toldLeaving || !s.g.leaving.Load() {
		return nil
	}
	s.toldLeaving = true
	return []*wire.Message{{Leaving: true}}
}

// mayAdopt reports whether an instance of a guest can go on with the lease that it had at another manager.
func (g *Gateway) mayAdopt(l *lease, by holder, networks []model.Network) bool {
	lacks := func(n model.Network) bool { return !l.Addrs[n.ID].IsValid() }
	return by.Instance && l.Instance && l.Guest == by.Guest && l.Manager != g.cfg.Swarm.NodeID() &&
		len(l.Addrs) == len(networks) && !slices.ContainsFunc(networks, lacks)
}

// userOf returns the ID of the manager that uses a lease of a replacement or an instance.
func (g *Gateway) userOf(l *lease) string {
	if rec := g.registry.guest(l.Guest); l.Instance && rec != nil && rec.Connected {
		return rec.Manager
	}
	return l.Manager
}
