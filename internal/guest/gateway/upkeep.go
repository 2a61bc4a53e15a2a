package gateway

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/util/aligned"
	"github.com/ovnd/ovnd/internal/util/syncs"
)

const (
	// sweepInterval is the time between two sweeps while the swarm has records, and sweepDelay the least.
	sweepInterval = 10 * time.Second
	sweepDelay    = 200 * time.Millisecond

	// A guest that is not connected keeps its addresses for a while, so that its connections outlive sleep.
	// An ephemeral one has mostly been killed with its CI job.
	leaseTime          = 24 * time.Hour
	ephemeralLeaseTime = 2 * time.Minute
	// ephemeralLifetime ends the access of an ephemeral guest that does not come back.
	ephemeralLifetime = 12 * time.Hour

	// The swarm keeps this many records of guests and invitations that have ended.
	maxEndedGuests      = 5000
	maxEndedInvitations = 1000
)

// upkeep writes to raft what no request waits for, on one goroutine. All managers sweep: each step can be
// repeated, so none has to lead.
type upkeep struct {
	g     *Gateway
	noted chan struct{}
	woken chan struct{}

	mu      sync.Mutex
	pending map[string]bool // guests whose session has begun or ended
}

func newUpkeep(g *Gateway) *upkeep {
	return &upkeep{g: g, noted: make(chan struct{}, 1), woken: make(chan struct{}, 1), pending: make(map[string]bool)}
}

// note makes a guest's record follow its session soon.
func (u *upkeep) note(guestID string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.pending[guestID] = true
	syncs.Signal(u.noted)
}

// wake asks for a sweep.
func (u *upkeep) wake() { syncs.Signal(u.woken) }

func (u *upkeep) takePending() []string {
	u.mu.Lock()
	defer u.mu.Unlock()
	ids := slices.Collect(maps.Keys(u.pending))
	clear(u.pending)
	return ids
}

func (u *upkeep) run(ctx context.Context) {
	var soon, regular <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-u.noted:
			for _, id := range u.takePending() {
				u.record(ctx, id)
			}
			continue
		case <-u.woken:
			if soon == nil {
				soon = time.After(sweepDelay)
			}
			continue
		case <-soon:
		case <-regular:
		}
		soon, regular = nil, nil
		if u.sweep(ctx) {
			regular = aligned.After(sweepInterval)
		}
	}
}

// record makes a guest's record say whether it is connected to this manager. After a failure the next sweep
// tries again.
func (u *upkeep) record(ctx context.Context, id string) {
	g, s := u.g, u.g.session(id)
	closed := s != nil && s.closed.Load()
	if !g.cfg.Swarm.HasLeader() || closed { // its end is noted too
		return
	}
	self := g.cfg.Swarm.NodeID()
	err := g.updateGuest(ctx, id, func(rec *guest) {
		at, reason := rec.end(g.registry.invitation(rec.InvitationID), time.Now())
		rec.Ended, rec.EndReason = at, reason
		switch {
		case reason != "":
			rec.disconnect()
		case s != nil && (rec.Manager == self || s.recordVersion.Load() == 0 && !s.mayHaveMoved(rec)):
			s.describe(rec)
		case rec.Manager == self:
			rec.disconnect()
		}
	})
	if err != nil {
		g.log.Debug("the record of a guest is not current yet", "guest", id, "error", err)
	} else if rec := g.registry.guest(id); s != nil && rec != nil && rec.Manager == self {
		s.recordVersion.Store(rec.record.Version)
	}
}

// sweep mends records, and releases what nobody uses. It reports whether there is anything to look after.
func (u *upkeep) sweep(ctx context.Context) bool {
	g := u.g
	g.parking.sweep()
	invitations, leases := g.registry.allInvitations(), g.registry.allLeases()
	if len(invitations)+len(leases) == 0 {
		return false
	}
	g.views.invalidate() // invitations expire, and images arrive
	g.views.refresh()
	for _, s := range g.allSessions() {
		s.checkAccess() // timers stand still while a machine sleeps
	}
	if !g.cfg.Swarm.HasLeader() {
		return true
	}
	outline := sync.OnceValue(g.cfg.Swarm.Outline)
	var past []*guest
	guests := g.registry.allGuests()
	// A snapshot of raft arrives record by record, so a guest may be here before its invitation.
	if slices.ContainsFunc(guests, func(rec *guest) bool {
		return time.Since(rec.arrived) < certainAfter && g.registry.invitation(rec.InvitationID) == nil
	}) {
		return true
	}
	for _, rec := range guests {
		u.sweepGuest(ctx, outline, rec)
		if g.registry.endOf(rec, time.Now()) != "" {
			past = append(past, rec)
		}
	}
	for _, l := range leases {
		if u.isUnused(outline, l) {
			g.removeLease(ctx, l.ID)
		}
	}
	u.prune(ctx, invitations, past)
	return true
}

func (u *upkeep) sweepGuest(ctx context.Context, outline func() *model.Outline, rec *guest) {
	g := u.g
	s, here := g.session(rec.ID), rec.Manager == g.cfg.Swarm.NodeID()
	var err error
	switch {
	case rec.EndReason != "":
	case s != nil && (s.recordVersion.Load() == 0 || !rec.Connected), s == nil && here && rec.Connected:
		u.record(ctx, rec.ID)
	case rec.Connected && !here && isDown(outline(), rec.Manager):
		err = g.updateGuest(ctx, rec.ID, func(now *guest) {
			if now.Manager == rec.Manager {
				now.disconnect()
			}
		})
	case rec.Ephemeral && s == nil && !rec.Connected && min(time.Since(rec.Since), time.Since(rec.arrived)) > ephemeralLifetime: // the clock may jump
		err = g.endGuest(ctx, rec.ID, wire.ReasonAway)
	}
	if err != nil {
		g.log.Debug("the record of a guest is not current yet", "guest", rec.ID, "error", err)
	}
}

func (u *upkeep) isUnused(outline func() *model.Outline, l *lease) bool {
	g := u.g
	if l.Endpoint == "" {
		// A manager that is down may come back with its sandboxes, but not with its replacements.
		known := slices.ContainsFunc(outline().Managers, func(m model.ManagerOutline) bool { return m.ID == l.Manager })
		orphaned := l.ServiceID != "" || !known
		return g.isAbandoned(outline(), l) && orphaned
	}
	rec := g.registry.guest(l.Guest)
	switch {
	case rec == nil || g.registry.endOf(rec, time.Now()) != "":
		return true
	case rec.Connected || g.session(rec.ID) != nil || time.Since(l.Created) < ephemeralLeaseTime:
		return false
	case rec.Ephemeral:
		return time.Since(rec.Since) > ephemeralLeaseTime
	}
	return time.Since(rec.Since) > leaseTime
}

// prune removes the oldest records that have ended, beyond their limits. Of a live invitation it keeps the
// last guest, whose number counts its uses, and all if it limits them.
func (u *upkeep) prune(ctx context.Context, invitations []*invitation, past []*guest) {
	g, now := u.g, time.Now()
	var doomed []model.Record
	invitations = slices.DeleteFunc(invitations, func(inv *invitation) bool { return inv.live(now) })
	for _, inv := range invitations[:max(0, len(invitations)-maxEndedInvitations)] {
		doomed = append(doomed, inv.record)
	}
	excess := len(past) - maxEndedGuests
	if excess > 0 {
		slices.SortFunc(past, func(a, b *guest) int { return a.Since.Compare(b.Since) })
	}
	for _, rec := range past {
		inv := g.registry.invitation(rec.InvitationID)
		live := inv != nil && inv.live(now)
		counts := false
		if live {
			counts = inv.Uses > 0 || rec.Number == g.registry.uses(inv.ID)
		}
		surplus := excess > 0 && !counts
		if inv == nil || surplus {
			doomed = append(doomed, rec.record)
			excess--
		}
	}
	for _, rec := range doomed {
		if err := g.cfg.Swarm.RemoveRecord(ctx, rec.ID); err != nil {
			g.log.Debug("an old record is not removed yet", "record", rec.Name, "error", err)
			return
		}
	}
}
