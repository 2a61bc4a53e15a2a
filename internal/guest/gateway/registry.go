package gateway

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"encoding/json"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/events"

	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
)

// A registry mirrors the records and leases in this manager's copy of raft. Only raft's news change it. It
// is safe for concurrent use.
type registry struct {
	mu          sync.Mutex
	changed     chan struct{} // closed and replaced with each change
	since       time.Time     // of the mirror; zero: this node is not a manager
	invitations map[string]*invitation
	records     map[string]*guest // by KeyID
	guests      map[string]*guest // the latest record of each, by ID
	barrier     model.Record
	used        map[string]int // the highest number of each invitation's guests
	leases      map[string]*lease
	byName      map[string]*lease
	byGuest     map[string]map[string]*lease // endpoints' leases, by guest ID and key
}

// news says whom a change concerns.
type news struct {
	all    bool
	guests []string
	events []events.Message
}

func newRegistry() *registry {
	r := &registry{changed: make(chan struct{})}
	r.resetLocked()
	return r
}

func (r *registry) resetLocked() {
	r.since, r.barrier, r.records = time.Time{}, model.Record{}, make(map[string]*guest)
	r.invitations, r.guests, r.used = make(map[string]*invitation), make(map[string]*guest), make(map[string]int)
	r.leases, r.byName = make(map[string]*lease), make(map[string]*lease)
	r.byGuest = make(map[string]map[string]*lease)
}

func (r *registry) apply(c model.StoreChange) (n news) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if c.Reset {
		r.resetLocked()
	}
	if c.Manager {
		r.since = time.Now()
	}
	for _, rec := range c.Records {
		switch { // records of other names are those of later versions
		case strings.HasPrefix(rec.Name, invitationPrefix):
			r.setInvitationLocked(rec, c.Removed, &n)
		case strings.HasPrefix(rec.Name, guestPrefix):
			r.setGuestLocked(rec, c.Removed, &n)
		case rec.Name == barrierName && c.Removed:
			r.barrier = model.Record{}
		case rec.Name == barrierName:
			r.barrier = rec
		}
	}
	for _, l := range c.Leases {
		r.setLeaseLocked(l, c.Removed, &n)
	}
	close(r.changed)
	r.changed = make(chan struct{})
	if c.Reset {
		return news{all: true}
	}
	return n
}

func (r *registry) setInvitationLocked(rec model.Record, removed bool, n *news) {
	inv := &invitation{record: rec}
	if json.Unmarshal(rec.Data, inv) != nil || len(inv.Key) != ed25519.SeedSize {
		return
	}
	n.all = true
	if removed {
		delete(r.invitations, inv.ID)
		delete(r.used, inv.ID)
		return
	}
	inv.cert = sync.OnceValue(func() *tls.Certificate {
		cert, _ := wire.Certificate(ed25519.NewKeyFromSeed(inv.Key)) // nil fails the handshake
		return cert
	})
	n.events = append(n.events, invitationEvents(r.invitations[inv.ID], inv)...)
	r.invitations[inv.ID] = inv
}

func (r *registry) setGuestLocked(rec model.Record, removed bool, n *news) {
	g := &guest{record: rec, arrived: time.Now()}
	if json.Unmarshal(rec.Data, g) != nil {
		return
	}
	g.ID = cmp.Or(g.ID, g.KeyID)
	n.guests = append(n.guests, g.ID)
	if old := r.records[g.KeyID]; old != nil && r.guests[old.ID] == old && (removed || old.ID != g.ID) {
		delete(r.guests, old.ID)
		n.guests = append(n.guests, old.ID)
	}
	if removed {
		delete(r.records, g.KeyID)
		return
	}
	r.records[g.KeyID] = g
	r.used[g.InvitationID] = max(r.used[g.InvitationID], g.Number)
	// KeyID decides between simultaneous renewals, in the same way on all managers.
	if old := r.guests[g.ID]; old == nil || old.KeyID == g.KeyID || cmp.Or(cmp.Compare(g.Renewals, old.Renewals), cmp.Compare(g.KeyID, old.KeyID)) > 0 {
		n.events = append(n.events, guestEvents(old, g, r.invitations[g.InvitationID])...)
		r.guests[g.ID] = g
	}
}

func (r *registry) setLeaseLocked(from model.Lease, removed bool, n *news) {
	l := &lease{Lease: from}
	if json.Unmarshal(from.Data, &l.holder) != nil {
		return
	}
	old := r.leases[l.ID]
	if old != nil {
		r.unindexLocked(old)
	}
	if !removed {
		r.indexLocked(l)
	}
	if removed && l.Guest != "" {
		n.guests = append(n.guests, l.Guest)
	}
	if l.ServiceID != "" && removed == (old != nil) {
		n.events = append(n.events, replacementEvent(l, removed))
	}
}

func (r *registry) indexLocked(l *lease) {
	r.leases[l.ID], r.byName[l.Name] = l, l
	if l.Endpoint == "" || len(l.Networks) != 1 {
		return
	}
	if r.byGuest[l.Guest] == nil {
		r.byGuest[l.Guest] = make(map[string]*lease)
	}
	r.byGuest[l.Guest][l.Endpoint] = l
}

func (r *registry) unindexLocked(l *lease) {
	delete(r.leases, l.ID)
	if r.byName[l.Name] == l {
		delete(r.byName, l.Name)
	}
	if l.Endpoint == "" || len(l.Networks) != 1 {
		return
	}
	if r.byGuest[l.Guest][l.Endpoint] == l {
		delete(r.byGuest[l.Guest], l.Endpoint)
	}
	if len(r.byGuest[l.Guest]) == 0 {
		delete(r.byGuest, l.Guest)
	}
}

var errBehind = cerrdefs.ErrUnavailable.WithMessage("this manager's copy of the swarm's state is behind: try again")

// waitFor returns when a condition on the registry holds.
func (r *registry) waitFor(ctx context.Context, holds func() bool) error {
	for {
		r.mu.Lock()
		changed := r.changed
		r.mu.Unlock()
		if holds() {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return errBehind
		}
	}
}

// age returns for how long the registry has followed raft. ok is false if it does not.
func (r *registry) age() (age time.Duration, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return time.Since(r.since), !r.since.IsZero()
}

func (r *registry) invitation(id string) *invitation {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.invitations[id]
}

func (r *registry) guest(id string) *guest {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.guests[id]
}

// record returns the record of a key under one invitation, or nil.
func (r *registry) record(keyID string) *guest {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.records[keyID]
}

// guestOfKey returns the latest record of the guest that has or had a KeyID, or nil.
func (r *registry) guestOfKey(keyID string) *guest {
	if rec := r.record(keyID); rec != nil {
		return r.guest(rec.ID)
	}
	return nil
}

func (r *registry) lastBarrier() model.Record {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.barrier
}

// uses returns the number of guests that have joined by an invitation.
func (r *registry) uses(invitationID string) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.used[invitationID]
}

func (r *registry) leaseByID(id string) *lease {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.leases[id]
}

func (r *registry) leaseByName(name string) *lease {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.byName[name]
}

// leasesOf returns the leases of a guest's endpoints.
func (r *registry) leasesOf(guestID string) []*lease {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Collect(maps.Values(r.byGuest[guestID]))
}

// addrsOf returns the addresses of a guest's endpoints, sorted.
func (r *registry) addrsOf(guestID string) (addrs []netip.Addr) {
	for _, l := range r.leasesOf(guestID) {
		for _, addr := range l.Addrs {
			addrs = append(addrs, addr.Addr())
		}
	}
	slices.SortFunc(addrs, netip.Addr.Compare)
	return addrs
}

// claimsOn returns the guests' addresses on a network, by the names of their leases.
func (r *registry) claimsOn(networkID string) map[string]claim {
	r.mu.Lock()
	defer r.mu.Unlock()
	claims, gone := make(map[string]claim), new(guest)
	for _, l := range r.leases {
		if l.isGuest() && slices.Contains(l.Networks, networkID) {
			claims[l.Name] = claim{guest: cmp.Or(r.guests[l.Guest], gone), lease: l}
		}
	}
	return claims
}

// liveGuests returns the guests of an invitation whose access has not ended, and the number of those of
// other invitations.
func (r *registry) liveGuests(invitationID string) (own []*guest, others int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	live := make(map[string]bool, len(r.invitations))
	for id, inv := range r.invitations {
		live[id] = inv.live(time.Now())
	}
	for _, g := range r.guests {
		switch {
		case g.EndReason != "" || !live[g.InvitationID]:
		case g.InvitationID == invitationID:
			own = append(own, g)
		default:
			others++
		}
	}
	return own, others
}

// allInvitations returns the invitations, the oldest first.
func (r *registry) allInvitations() []*invitation {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.SortedFunc(maps.Values(r.invitations), func(a, b *invitation) int { return a.Created.Compare(b.Created) })
}

// allGuests returns the guests, in no order.
func (r *registry) allGuests() []*guest {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Collect(maps.Values(r.guests))
}

// allRecords is like allGuests, with the records of the guests' former invitations.
func (r *registry) allRecords() []*guest {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Collect(maps.Values(r.records))
}

func (r *registry) allLeases() []*lease {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Collect(maps.Values(r.leases))
}

// endOf returns why a guest's access has ended, or "".
func (r *registry) endOf(g *guest, now time.Time) string {
	_, reason := g.end(r.invitation(g.InvitationID), now)
	return reason
}
