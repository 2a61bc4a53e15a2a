package gateway

import (
	"context"
	"slices"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// An instance of a service is reached through the manager of its guest. This file keeps it in service when that
// manager goes, if the swarm has others.
//
// A manager that stops asks its sidecars to move first, and waits for them. Each connects to another manager, resumes
// its addresses there, and then closes its link here.
//
// A manager that is killed cannot ask. Its guests notice, and connect to another one. That needs no write to raft, which
// may have no leader then: an instance's lease belongs to its guest, and any manager goes on with it. The lease's field
// Manager only says who has created it.

const (
	// leaveInterval is the time between two looks at the instances that are to move.
	leaveInterval = 50 * time.Millisecond
	// announceTime is how long the other nodes may still send connections to an instance that has begun to drain.
	announceTime = time.Second
	// moveTime is how long a sidecar keeps its link after another manager has welcomed it, at most.
	moveTime = 5 * time.Second
)

// Leave refuses new guests, and returns when the sidecars that can move have done so, or ctx has ended. It does
// nothing if there is no other manager to move to.
func (g *Gateway) Leave(ctx context.Context) {
	isOther := func(m model.ManagerOutline) bool { return m.ID != g.cfg.Swarm.NodeID() && !m.Down }
	if !g.cfg.Swarm.HasLeader() || !slices.ContainsFunc(g.cfg.Swarm.Outline().Managers, isOther) {
		return
	}
	g.leaving.Store(true) // also without guests, or sidecars would spread to this manager while it stops
	for _, s := range g.allSessions() {
		wakeup.Signal(s.wake)
	}
	waits := func() bool { return slices.ContainsFunc(g.allSessions(), func(s *session) bool { return s.moves }) }
	if !waits() {
		return
	}
	for waits() && backoff.Sleep(ctx, leaveInterval) { //nolint:revive // it only waits
	}
	backoff.Sleep(ctx, announceTime) // Docker's nodes give an address to the next manager only when they have its withdrawal
}

// leavingNews returns the message that asks the guest to move, or none.
func (s *session) leavingNews() []*wire.Message {
	if s.toldLeaving || !s.g.leaving.Load() || !s.moves {
		return nil
	}
	s.toldLeaving = true
	return []*wire.Message{{Leaving: true}}
}

// userOf returns the ID of the manager that uses a lease of a replacement or an instance.
func (g *Gateway) userOf(l *lease) string {
	if rec := g.registry.guest(l.Guest); l.Instance && rec != nil && rec.Connected {
		return rec.Manager
	}
	return l.Manager
}
