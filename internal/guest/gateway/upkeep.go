package gateway

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/wakeup"
)

const (
	// sweepInterval is the time between two sweeps while the swarm has records, and sweepDelay the least.
	sweepInterval = 10 * time.Second
	sweepDelay    = 200 * time.Millisecond

	// A guest that is not connected keeps its addresses for a while, so that its connections outlive sleep.
	// An ephemeral one has mostly been killed with its CI job.
	leaseTime          = 24 * time.Hour
	ephemeralLeaseTime = 2 * time.Minute
	// returnTime is how long the guests of a manager that has started may take to come back, and a connected guest to
	// resume its instances.
	returnTime = 30 * time.Second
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
	wakeup.Signal(u.noted)
}

// wake asks for a sweep.
func (u *upkeep) wake() { wakeup.Signal(u.woken) }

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
				if u.record(ctx, id) != nil { // each of the others would wait for its own timeout
					u.wake()
					break
				}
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
			regular = wakeup.AlignedAfter(sweepInterval)
		}
	}
}

// record makes a guest's record say whether it is connected to this manager. After a failure the next sweep
// tries again.
func (u *upkeep) record(ctx context.Context, id string) error {
	g, s := u.g, u.g.session(id)
	closed := s != nil && s.closed.Load()
	if !g.cfg.Swarm.HasLeader() || closed { // its end is noted too
		return nil
	}
	self := g.cfg.Swarm.NodeID()
	err := g.updateGuest(ctx, id, func(rec *guest) {
		at, reason := rec.end(g.registry.invitation(rec.InvitationID), time.Now())
		rec.Ended, rec.EndReason = at, reason
		switch {
		case reason != "":
			rec.disconnect()
		case s != nil && s.moves && rec.Manager == self && rec.Connected && u.expectsBack(rec): // only its time is old: serving the others comes first
		// A session takes the record from another manager only once. If that manager writes later, the guest has moved there.
		case s != nil && (rec.Manager == self || !rec.Connected || s.recordVersion.Load() == 0 && !s.mayHaveMoved(rec)):
			s.describe(rec)
		case rec.Manager == self:
			rec.disconnect()
		}
	})
	if err != nil {
		g.log.Debug("cannot update the record of a guest yet", "guest", id, "error", err)
	} else if rec := g.registry.guest(id); s != nil && rec != nil && rec.Manager == self {
		s.recordVersion.Store(rec.record.Version)
	}
	return err
}

// A chore is a write that a sweep has found necessary.
type chore func(context.Context) error

// sweep mends records, and releases what nobody uses. It reports whether there is anything to look after.
func (u *upkeep) sweep(ctx context.Context) bool {
	g := u.g
	g.parking.changed() // invitations expire
	if len(g.registry.allInvitations())+len(g.registry.allLeases()) == 0 {
		return false
	}
	g.views.expire()
	for _, s := range g.allSessions() {
		s.checkAccess() // timers stand still while a machine sleeps
	}
	if g.awaitStart(ctx) != nil || len(u.chores()) == 0 || g.catchUp(ctx) != nil { // an idle swarm writes nothing
		return true
	}
	began := time.Now()
	// The list is made again, because the first one came from before the barrier.
	for i, do := range u.chores() {
		if i > 0 && time.Since(began) > currentFor { // the rest may be wrong by now
			u.wake()
			break
		}
		if err := do(ctx); err != nil {
			g.log.Debug("cannot update the records of guests yet", "error", err)
		}
	}
	return true
}

// chores returns what has to be written, by the registry as it is now.
func (u *upkeep) chores() (list []chore) {
	g := u.g
	records, o := g.registry.allRecords(), g.views.outline()
	if len(o.Managers) == 0 { // no invitation is live
		o = g.cfg.Swarm.Outline()
	}
	// A snapshot of raft arrives record by record, so a guest may be here before its invitation.
	if slices.ContainsFunc(records, func(rec *guest) bool {
		return time.Since(rec.arrived) < certainAfter && g.registry.invitation(rec.InvitationID) == nil
	}) {
		return nil
	}
	for _, rec := range records {
		if do := u.choreFor(o, rec); do != nil {
			list = append(list, do)
		}
	}
	for _, l := range g.registry.allLeases() {
		if u.isUnused(o, l) {
			list = append(list, func(ctx context.Context) error { g.removeLease(ctx, l.ID); return nil })
		}
	}
	past := slices.DeleteFunc(records, func(rec *guest) bool { return g.registry.endOf(rec, time.Now()) == "" })
	for _, rec := range u.surplus(g.registry.allInvitations(), past) {
		list = append(list, func(ctx context.Context) error { return g.cfg.Swarm.RemoveRecord(ctx, rec.ID) })
	}
	return list
}

// choreFor returns the write that a guest's record needs, or nil.
func (u *upkeep) choreFor(o *model.Outline, rec *guest) chore {
	g := u.g
	s, here := g.session(rec.ID), rec.Manager == g.cfg.Swarm.NodeID()
	switch latest := g.registry.guest(rec.ID); {
	case rec.EndReason != "":
	case latest != nil && latest.KeyID != rec.KeyID:
		return u.change(rec, func(rec *guest) {
			rec.Ended, rec.EndReason, rec.Final = time.Now(), "the guest has another invitation", true
			rec.disconnect()
		})
	case s != nil && (s.recordVersion.Load() == 0 || !rec.Connected),
		here && rec.Connected && (s == nil || !rec.Since.Equal(s.since)) && !u.expectsBack(rec):
		return func(ctx context.Context) error { return u.record(ctx, rec.ID) }
	case rec.Connected && !here && isDown(o, rec.Manager) && !g.isAnnounced(rec.ID):
		return u.change(rec, (*guest).disconnect)
	case rec.Ephemeral && s == nil && !rec.Connected && min(time.Since(rec.Since), time.Since(rec.arrived)) > ephemeralLifetime: // the clock may jump
		return func(ctx context.Context) error { return g.endGuest(ctx, rec.ID, wire.ReasonAway) }
	}
	return nil
}

// expectsBack reports whether a guest of this manager's last run may still be connecting.
func (u *upkeep) expectsBack(rec *guest) bool {
	return rec.Since.Before(u.g.started) && time.Since(u.g.started) < returnTime
}

// isAnnounced reports whether gossip has an address of a guest. A manager without a leader counts as down, and may still
// serve its guests.
func (g *Gateway) isAnnounced(guestID string) bool {
	announced, _ := g.addrsInGossip(guestID)
	return announced > 0
}

// change returns the chore that edits a record, unless somebody else has changed it first.
func (u *upkeep) change(seen *guest, edit func(*guest)) chore {
	return func(ctx context.Context) error {
		return u.g.updateRecord(ctx, seen.KeyID, func(rec *guest) {
			if rec.record.Version == seen.record.Version {
				edit(rec)
			}
		})
	}
}

func (u *upkeep) isUnused(o *model.Outline, l *lease) bool {
	g := u.g
	if l.Endpoint == "" && !l.Instance {
		// A manager that is down may come back with its sandboxes, but not with its replacements.
		known := slices.ContainsFunc(o.Managers, func(m model.ManagerOutline) bool { return m.ID == l.Manager })
		orphaned := l.ServiceID != "" || !known
		return g.isAbandoned(o, l) && orphaned
	}
	rec := g.registry.guest(l.Guest)
	switch {
	case rec == nil || g.registry.endOf(rec, time.Now()) != "", l.Instance && u.isGivenUp(o, l, rec):
		return true
	case rec.Connected || g.session(rec.ID) != nil || time.Since(l.Created) < ephemeralLeaseTime:
		return false
	case rec.Ephemeral || l.Instance:
		return time.Since(rec.Since) > ephemeralLeaseTime
	}
	return time.Since(rec.Since) > leaseTime
}

// isGivenUp reports whether a guest may not use the lease of an instance any more, or is connected here without using it.
func (u *upkeep) isGivenUp(o *model.Outline, l *lease, rec *guest) bool {
	g := u.g
	if g.replacement(l.ID) != nil {
		return false
	}
	if inv := g.registry.invitation(rec.InvitationID); inv != nil {
		if s, err := inv.servable(o, l.Service); err != nil || s.ID != l.ServiceID {
			return time.Since(l.Created) > currentFor // or else the outline may be older than the lease
		}
	}
	s := g.session(rec.ID)
	return s != nil && !s.closed.Load() && !s.hasMoved() && time.Since(*s.instancesChanged.Load()) > returnTime
}

// surplus returns the oldest records that have ended, beyond their limits. Of a live invitation it keeps the
// last guest, whose number counts its uses, and all if it limits them.
func (u *upkeep) surplus(invitations []*invitation, past []*guest) (doomed []model.Record) {
	g, now := u.g, time.Now()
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
	return doomed
}
