package gateway

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/guest/wire"
)

// idleAfter is how long a guest must have been disconnected before it makes room for another one.
const idleAfter = ephemeralLeaseTime

// share returns how much of a limit one invitation or guest may have, beside what others have. An eighth of
// the rest stays free for them.
func share(limit, others int) int {
	rest := limit - others
	return rest - rest/8
}

// isIdle reports whether a guest has been disconnected for idleAfter.
func (g *Gateway) isIdle(rec *guest) bool {
	return !rec.Connected && time.Since(rec.Since) > idleAfter && g.session(rec.ID) == nil
}

// makeRoomForGuest returns an error unless the swarm can have one more guest of an invitation. At the limit
// it ends the invitation's ephemeral guest that has been idle longest.
func (g *Gateway) makeRoomForGuest(ctx context.Context, inv *invitation) error {
	own, others := g.registry.liveGuests(inv.ID)
	if len(own) < share(maxGuests, others) {
		return nil
	}
	count := len(own)
	idle := slices.DeleteFunc(own, func(rec *guest) bool { return !rec.Ephemeral || !g.isIdle(rec) })
	switch {
	case len(idle) > 0:
		oldest := slices.MinFunc(idle, func(a, b *guest) int { return a.Since.Compare(b.Since) })
		return g.endGuest(ctx, oldest.ID, "the guest was not connected, and a new one needed its place")
	case count+others >= maxGuests:
		return refusal(wire.CodeDenied, "the swarm has %d guests, which is its limit: a manager has to remove some", maxGuests)
	}
	return refusal(wire.CodeDenied, "invitation %s has %d of the swarm's %d guests, and the rest is for other invitations: a manager has to remove some", inv.Name, count, maxGuests)
}

// checkSessionsLocked returns an error unless this manager can have one more session of an invitation.
func (g *Gateway) checkSessionsLocked(inv *invitation) error {
	own := 0
	for _, s := range g.sessions {
		if s.inv.ID == inv.ID {
			own++
		}
	}
	if own < share(maxSessions, len(g.sessions)-own) {
		return nil
	}
	return refusal(wire.CodeUnavailable, "manager %s has %d guests, %d of them of invitation %s, which is its limit", g.cfg.Hostname, len(g.sessions), own, inv.Name)
}

// A claim is a guest's address on a network, or its request for one.
type claim struct {
	networkID string
	guest     *guest // empty if its record is gone
	leaseID   string // "" for a request
	evicts    string // of a request: the ID of the lease that makes room, or ""
}

// A usage counts the claims on a network: all, those of one invitation, and those of one of its guests.
type usage struct{ all, invitation, guest int }

func usageOf(claims []claim, s *session) (u usage) {
	u.all = len(claims)
	for _, c := range claims {
		if c.guest.InvitationID == s.inv.ID {
			u.invitation++
		}
		if c.guest.ID == s.guestID {
			u.guest++
		}
	}
	return u
}

// An addressPool leaves half of each network to its tasks, and shares the other half between invitations
// and guests. It is safe for concurrent use.
type addressPool struct {
	g *Gateway

	mu       sync.Mutex
	requests map[string]claim // that wait for raft, by the lease's name; at most one for each session
}

// reserve makes room for a session's new lease. It returns the ID of an idle guest's lease that the caller
// must remove, or "". Unless it fails, the caller must call endReservation when the registry has the new lease.
func (p *addressPool) reserve(s *session, name string, view *view) (evict string, err error) {
	if len(p.g.registry.leasesOf(s.guestID)) >= wire.MaxEndpoints {
		return "", refusal(wire.CodeDenied, "a guest can have %d addresses", wire.MaxEndpoints)
	}
	subnet := cmp.Or(view.network.IPRange, view.network.Subnets[0].Prefix) // a swarm's network has one subnet
	half := 1 << min(subnet.Addr().BitLen()-subnet.Bits(), 24) / 2
	p.mu.Lock()
	defer p.mu.Unlock()
	claims := p.claimsLocked(view.network.ID)
	u := usageOf(claims, s)
	room := share(half, u.all-u.invitation)
	if u.invitation >= room {
		evict = p.idlest(claims, s.inv.ID, u)
	}
	if evict == "" && u.guest >= share(room, u.invitation-u.guest) {
		return "", u.refusal(s.inv, half, room)
	}
	p.requests[name] = claim{networkID: view.network.ID, guest: &guest{ID: s.guestID, InvitationID: s.inv.ID}, evicts: evict}
	return evict, nil
}

// endReservation undoes reserve.
func (p *addressPool) endReservation(name string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.requests, name)
}

// claimsLocked returns the claims on a network as they are once all requests have succeeded.
func (p *addressPool) claimsLocked(networkID string) []claim {
	byName, evicted := p.g.registry.claimsOn(networkID), make(map[string]bool)
	for name, request := range p.requests {
		if request.networkID == networkID {
			byName[name] = request
		}
		if request.evicts != "" {
			evicted[request.evicts] = true
		}
	}
	return slices.DeleteFunc(slices.Collect(maps.Values(byName)), func(c claim) bool { return evicted[c.leaseID] })
}

// idlest returns the ID of the lease whose guest has been idle longest, or "". An invitation evicts only its
// own guests, except for its first address.
func (p *addressPool) idlest(claims []claim, invitationID string, u usage) string {
	var oldest claim
	for _, c := range claims {
		mayEvict := c.leaseID != "" && (c.guest.InvitationID == invitationID || u.invitation == 0)
		if mayEvict && (oldest.guest == nil || c.guest.Since.Before(oldest.guest.Since)) && p.g.isIdle(c.guest) {
			oldest = c
		}
	}
	return oldest.leaseID
}

// refusal names the limit that a guest has reached: the guests' half, or the invitation's room, or its own.
func (u usage) refusal(inv *invitation, half, room int) error {
	const remedy = "a manager has to remove guests, or create the network with a larger --subnet"
	switch {
	case u.all >= half:
		return refusal(wire.CodeDenied, "guests have %d addresses, half of the subnet or its --ip-range, and the rest is for tasks: %s", half, remedy)
	case u.invitation >= room:
		return refusal(wire.CodeDenied, "invitation %s has %d of the %d addresses for guests, and the rest is for other invitations: %s", inv.Name, u.invitation, half, remedy)
	}
	return refusal(wire.CodeDenied, "this guest has %d of the %d addresses for guests, and the rest is for other guests: stop a container, a command or an exposed program", u.guest, half)
}
