package gateway

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
)

const (
	// idleAfter is how long a guest must have been disconnected before it makes room for another one.
	idleAfter = ephemeralLeaseTime
	// sidecarIdleAfter is the same for a sidecar. One that lives connects again within seconds, and the successor of a
	// killed one waits for its addresses.
	sidecarIdleAfter = 10 * time.Second
	// maxAllocations limits the leases for which one manager waits. Further requests time out before they give the leader work.
	maxAllocations = 4
)

// share returns how much of a limit one invitation or guest may have, beside what others have. An eighth of
// the rest stays free for them.
func share(limit, others int) int {
	rest := limit - others
	return rest - rest/8
}

// isIdle reports whether a guest has been disconnected for so long that it has to make room.
func (g *Gateway) isIdle(rec *guest) bool {
	if rec.Connected || g.session(rec.ID) != nil {
		return false
	}
	return time.Since(rec.Since) > idleAfter || rec.Sidecar && time.Since(rec.arrived) > sidecarIdleAfter
}

// servicesOf returns the services that a guest may serve.
func (g *Gateway) servicesOf(rec *guest) []string {
	if inv := g.registry.invitation(rec.InvitationID); inv != nil {
		return inv.Services
	}
	return nil
}

// makeRoomForGuest returns an error unless the swarm can have one more guest of an invitation. At the limit
// it ends the invitation's ephemeral guest that has been idle longest.
func (g *Gateway) makeRoomForGuest(ctx context.Context, inv *invitation) error {
	own, others := g.registry.liveGuests(inv.ID)
	if len(own) < share(maxGuests, others) {
		return nil
	}
	if err := g.catchUp(ctx); err != nil {
		return err
	}
	own, others = g.registry.liveGuests(inv.ID)
	count := len(own)
	// A sidecar is idle within seconds, but that only costs it its addresses. Ending its access takes all of idleAfter.
	idle := slices.DeleteFunc(own, func(rec *guest) bool { return !rec.Ephemeral || !g.isIdle(rec) || time.Since(rec.Since) <= idleAfter })
	full := model.FullError{Remedy: `remove some guests with "ovnd guest rm" on a manager`}
	switch {
	case len(idle) > 0:
		oldest := slices.MinFunc(idle, func(a, b *guest) int { return a.Since.Compare(b.Since) })
		return g.endGuest(ctx, oldest.ID, "the guest was not connected, and a new one needed its place")
	case count+others >= maxGuests:
		full.Cause = fmt.Sprintf("the swarm has %d guests, which is its limit", maxGuests)
	default:
		full.Cause = fmt.Sprintf("invitation %s has its share of the swarm's %d guests, and the rest is for other invitations", inv.Name, maxGuests)
	}
	return full
}

// checkSessionsLocked returns an error unless this manager can have one more session of an invitation.
func (g *Gateway) checkSessionsLocked(inv *invitation) error {
	own := 0
	for _, s := range g.sessions {
		if s.inv().ID == inv.ID {
			own++
		}
	}
	if own < share(maxSessions, len(g.sessions)-own) {
		return nil
	}
	g.shortages.note(model.FullError{Cause: "this manager has as many guests of invitation " + inv.Name + " as it can serve", Remedy: "add managers"})
	return refusal(wire.CodeUnavailable, "manager %s has %d guests, of which %d use invitation %s, which is its limit", g.cfg.Hostname, len(g.sessions), own, inv.Name)
}

// isGuest reports whether a holder's lease counts as the addresses of a guest.
func (h holder) isGuest() bool { return h.Guest != "" }

// A claim is a guest's address on a network, or its request for one.
type claim struct {
	guest  *guest // empty if its record is gone
	lease  *lease // nil for a request
	evicts *lease // of a request: the lease that makes room, or nil
}

// A usage counts the claims on a network: all, those of one invitation, and those of one of its guests.
type usage struct{ all, invitation, guest int }

func usageOf(claims []claim, s *session) (u usage) {
	u.all = len(claims)
	for _, c := range claims {
		if c.guest.InvitationID == s.inv().ID {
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
	g           *Gateway
	allocations chan struct{} // has an element for each reservation

	mu       sync.Mutex
	requests map[request]claim // that wait for raft
}

// A request names one address of a new lease.
type request struct{ lease, networkID string }

func newAddressPool(g *Gateway) *addressPool {
	return &addressPool{g: g, allocations: make(chan struct{}, maxAllocations), requests: make(map[request]claim)}
}

// halfOf returns the number of a network's addresses that all guests together may have.
func halfOf(n model.Network) int {
	subnet := cmp.Or(n.IPRange, n.Subnets[0].Prefix) // a swarm's network has one subnet
	return 1 << min(subnet.Addr().BitLen()-subnet.Bits(), 24) / 2
}

// reserve makes room on some networks for a session's new lease. Unless it fails, the caller must call done when the
// registry has the lease. s may be nil if there are no networks.
func (p *addressPool) reserve(ctx context.Context, s *session, name string, networks []model.Network) (done func(), err error) {
	select {
	case p.allocations <- struct{}{}:
	case <-ctx.Done():
		return nil, refusal(wire.CodeUnavailable, "too many guests are asking manager %s for addresses at once: try again", p.g.cfg.Hostname)
	}
	done = func() {
		<-p.allocations
		p.mu.Lock()
		defer p.mu.Unlock()
		maps.DeleteFunc(p.requests, func(r request, _ claim) bool { return r.lease == name })
	}
	for _, n := range networks {
		idle, err := p.claim(s, name, n)
		if idle != nil && !p.g.evict(ctx, idle) {
			err = errBehind
		}
		if err != nil {
			done()
			return nil, err
		}
	}
	return done, nil
}

// claim records a request for an address. It returns the lease of an idle guest that has to make room, or nil.
func (p *addressPool) claim(s *session, name string, n model.Network) (evict *lease, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	claims := p.claimsLocked(n.ID)
	u := usageOf(claims, s)
	room := share(halfOf(n), u.all-u.invitation)
	if u.invitation >= room {
		evict = p.idlest(claims, s.inv(), u)
	}
	if evict == nil && u.guest >= share(room, u.invitation-u.guest) {
		return nil, u.refusal(s.inv(), n, room)
	}
	p.requests[request{name, n.ID}] = claim{guest: &guest{ID: s.guestID, InvitationID: s.inv().ID}, evicts: evict}
	return evict, nil
}

// confirm returns an error if a new lease lies beyond the guests' half of a network. Managers do not know each other's
// requests, so several can give the last address away. But all see the same earlier leases.
func (p *addressPool) confirm(l *lease, networks []model.Network) error {
	for _, n := range networks {
		earlier := p.g.registry.claimsOn(n.ID)
		maps.DeleteFunc(earlier, func(_ string, c claim) bool { return !c.lease.Created.Before(l.Created) })
		if len(earlier) >= halfOf(n) {
			return halfIsFull(n)
		}
	}
	return nil
}

// claimsLocked returns the claims on a network as they are once all requests have succeeded.
func (p *addressPool) claimsLocked(networkID string) []claim {
	byName := p.g.registry.claimsOn(networkID)
	for r, c := range p.requests {
		if r.networkID == networkID {
			byName[r.lease] = c
		}
		if c.evicts != nil {
			delete(byName, c.evicts.Name)
		}
	}
	return slices.Collect(maps.Values(byName))
}

// idlest returns the lease whose guest has been idle longest, or nil. An invitation evicts only its own guests and other
// sidecars of its services, except for its first address.
func (p *addressPool) idlest(claims []claim, inv *invitation, u usage) *lease {
	var oldest claim
	for _, c := range claims {
		isOlder := oldest.guest == nil || c.guest.Since.Before(oldest.guest.Since)
		if c.lease == nil || !isOlder || !p.g.isIdle(c.guest) {
			continue
		}
		if c.guest.InvitationID == inv.ID || u.invitation == 0 || overlap(inv.Services, p.g.servicesOf(c.guest)) {
			oldest = c
		}
	}
	return oldest.lease
}

const largerSubnet = "a manager has to remove guests, or create the network with a larger --subnet"

func halfIsFull(n model.Network) error {
	cause := fmt.Sprintf("guests have %d addresses of network %s, half of the subnet or its --ip-range, and the rest is for tasks", halfOf(n), n.Name)
	return model.FullError{Cause: cause, Remedy: largerSubnet}
}

// refusal names the limit that a guest has reached: the guests' half, or the invitation's room, or its own.
func (u usage) refusal(inv *invitation, n model.Network, room int) error {
	switch {
	case u.all >= halfOf(n):
		return halfIsFull(n)
	case u.invitation >= room:
		cause := fmt.Sprintf("invitation %s has its share of the %d addresses for guests on network %s, and the rest is for other invitations", inv.Name, halfOf(n), n.Name)
		return model.FullError{Cause: cause, Remedy: largerSubnet}
	}
	return refusal(wire.CodeFull, "this guest has %d of the %d addresses for guests, and the rest is for other guests: stop a container, a command or an exposed program", u.guest, halfOf(n))
}
