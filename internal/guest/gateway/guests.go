package gateway

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
)

// Guests returns all guests, in the order in which they joined.
func (g *Gateway) Guests(ctx context.Context) ([]types.Guest, error) {
	if err := g.ready(ctx); err != nil {
		return nil, err
	}
	list := []types.Guest{}
	for _, rec := range g.registry.allGuests() {
		list = append(list, g.describeGuest(rec))
	}
	slices.SortFunc(list, func(a, b types.Guest) int { return cmp.Or(a.JoinedAt.Compare(b.JoinedAt), cmp.Compare(a.ID, b.ID)) })
	return list, nil
}

// Guest returns the guest with a name, an ID or the start of one.
func (g *Gateway) Guest(ctx context.Context, term string) (types.Guest, error) {
	list, err := g.Guests(ctx)
	if err != nil {
		return types.Guest{}, err
	}
	return find("guest", term, list, func(g types.Guest) (id, name string, ended bool) { return g.ID, g.Name, g.State == types.GuestEnded })
}

// RemoveGuest ends a guest's access. Its record stays.
func (g *Gateway) RemoveGuest(ctx context.Context, term string) error {
	found, err := g.Guest(ctx, term)
	if err != nil {
		return err
	}
	return g.endGuest(ctx, found.ID, "a manager has removed this guest")
}

// endGuest records the end of a guest's access, unless that has ended before.
func (g *Gateway) endGuest(ctx context.Context, id, reason string) error {
	defer g.upkeep.wake()
	return g.updateGuest(ctx, id, func(rec *guest) {
		at, earlier := rec.end(g.registry.invitation(rec.InvitationID), time.Now())
		rec.Ended, rec.EndReason = cmp.Or(at, time.Now()), cmp.Or(earlier, reason)
		rec.Final = true
		rec.disconnect()
	})
}

func (g *guest) disconnect() {
	if g.Connected {
		g.Connected, g.Since = false, time.Now()
	}
}

// updateGuest stores what change makes of a copy of a guest's latest record.
func (g *Gateway) updateGuest(ctx context.Context, id string, change func(*guest)) error {
	for rec, done := g.registry.guest(id), ""; rec != nil && rec.KeyID != done; rec = g.registry.guest(id) { // again after a renewal
		if err := g.updateRecord(ctx, rec.KeyID, change); err != nil {
			return err
		}
		done = rec.KeyID
	}
	return nil
}

// updateRecord is like updateGuest for one of its records.
func (g *Gateway) updateRecord(ctx context.Context, keyID string, change func(*guest)) error {
	return g.update(ctx, func() (model.Record, any) {
		rec := g.registry.record(keyID)
		if rec == nil {
			return model.Record{}, nil
		}
		changed := *rec
		change(&changed)
		return rec.record, changed
	})
}

func (g *Gateway) describeGuest(rec *guest) types.Guest {
	out := types.Guest{
		ID: rec.ID, Name: rec.Name, OS: rec.OS, Version: rec.Version, InvitationID: rec.InvitationID, Ephemeral: rec.Ephemeral,
		State: types.GuestDisconnected, JoinedAt: rec.Joined, JoinedFrom: rec.JoinedFrom,
		From: rec.From, Since: rec.Since, Manager: rec.ManagerName, Addresses: g.registry.addrsOf(rec.ID),
	}
	inv := g.registry.invitation(rec.InvitationID)
	if inv != nil {
		out.Invitation, out.Networks, out.ExpiresAt = inv.Name, inv.Networks, inv.Expires
	}
	out.EndedAt, out.EndReason = rec.end(inv, time.Now())
	switch s := g.session(rec.ID); {
	case out.EndReason != "":
		out.State = types.GuestEnded
	case s != nil: // the record may lag
		out.State, out.From, out.Since, out.Manager = types.GuestConnected, s.from, s.since, g.cfg.Hostname
		out.Link = new(linkOf(s.counters.Stats()))
		out.Link.Path = "tls"
		if s.link.UDP() {
			out.Link.Path = "udp"
		}
	case g.isAtAnotherManager(rec):
		out.State = types.GuestConnected
	}
	return out
}

// isAtAnotherManager reports whether a record, which may be nil, has its guest connected to another manager.
func (g *Gateway) isAtAnotherManager(rec *guest) bool {
	return rec != nil && rec.Connected && rec.Manager != g.cfg.Swarm.NodeID()
}

// linkOf turns a manager's counters to the guest's direction.
func linkOf(s wire.Stats) types.GuestLink {
	return types.GuestLink{Drops: s.Drops, RxPackets: s.TxPackets, RxBytes: s.TxBytes, TxPackets: s.RxPackets, TxBytes: s.RxBytes}
}

// Counters returns this manager's counters, or nil if the swarm has had no invitation.
func (g *Gateway) Counters() *types.GuestCounters {
	if len(g.registry.allInvitations()) == 0 {
		return nil
	}
	c := &types.GuestCounters{Connected: []types.Guest{}}
	c.Joins, c.Refused = g.door.counts()
	for _, s := range g.allSessions() {
		if rec := g.registry.guest(s.guestID); rec != nil {
			c.Connected = append(c.Connected, g.describeGuest(rec))
		}
	}
	slices.SortFunc(c.Connected, func(a, b types.Guest) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID)) })
	var total wire.Counters
	g.mu.Lock()
	defer g.mu.Unlock()
	total.Add(&g.past)
	for _, s := range g.sessions {
		total.Add(&s.counters)
	}
	c.Total = linkOf(total.Stats())
	return c
}
