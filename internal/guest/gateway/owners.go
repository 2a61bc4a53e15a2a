package gateway

import (
	"bytes"
	"cmp"
	"encoding/json"
	"maps"
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/policy"
)

// LeaseOwners says whose each lease is, for the rules of services. It is asked after each change of any guest, and
// parses only what has changed since its last answer. It is not safe for concurrent use.
type LeaseOwners struct {
	registry *registry
	records  map[string]model.Record // in the registry, by ID
	owners   map[string]*policy.Owner
}

// NewLeaseOwners returns a LeaseOwners that knows nothing yet.
func NewLeaseOwners() *LeaseOwners {
	return &LeaseOwners{registry: newRegistry(), records: make(map[string]model.Record)}
}

// Of returns the owners by the IDs of their leases. An unchanged owner keeps its pointer, and the caller must not change it.
func (lo *LeaseOwners) Of(records []model.Record, leases []model.Lease) map[string]*policy.Owner {
	lo.setRecords(records)
	owners := make(map[string]*policy.Owner, len(leases))
	for _, from := range leases {
		o := lo.owners[from.ID] // a lease changes only once, when it gets its addresses
		if o == nil || len(o.Addrs) != len(from.Addrs) || o.Kind == policy.KindGuest && o.Invitation != lo.registry.invitationNameOf(o.Machine) {
			l := &lease{Lease: from}
			if json.Unmarshal(from.Data, &l.holder) != nil {
				continue
			}
			o = lo.registry.ownerOf(l)
		}
		owners[from.ID] = o
	}
	lo.owners = owners
	return owners
}

func (lo *LeaseOwners) setRecords(records []model.Record) {
	var changed []model.Record
	for _, rec := range records {
		if !bytes.Equal(lo.records[rec.ID].Data, rec.Data) {
			lo.records[rec.ID], changed = rec, append(changed, rec)
		}
	}
	if len(lo.records) > len(records) {
		gone := maps.Clone(lo.records)
		for _, rec := range records {
			delete(gone, rec.ID)
		}
		for id, rec := range gone {
			delete(lo.records, id)
			lo.registry.apply(model.StoreChange{Records: []model.Record{rec}, Removed: true})
		}
	}
	lo.registry.apply(model.StoreChange{Records: changed})
}

func (r *registry) ownerOf(l *lease) *policy.Owner {
	o := &policy.Owner{Kind: policy.KindProxy, Machine: l.Manager, Addrs: make(map[string]netip.Addr, len(l.Addrs))}
	for networkID, prefix := range l.Addrs {
		o.Addrs[networkID] = prefix.Addr()
	}
	switch {
	case l.ServiceID != "":
		o.Kind, o.ServiceID, o.LendsTo = policy.KindReplacement, l.ServiceID, cmp.Or(l.Guest, l.Manager)
	case l.Guest != "":
		o.Kind, o.Machine, o.Invitation = policy.KindGuest, l.Guest, r.invitationNameOf(l.Guest)
	}
	return o
}

// invitationNameOf returns the name of a guest's invitation, or "" if one of them is gone.
func (r *registry) invitationNameOf(guestID string) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	if g := r.guests[guestID]; g != nil && r.invitations[g.InvitationID] != nil {
		return r.invitations[g.InvitationID].Name
	}
	return ""
}

// InvitationNames returns the names of the invitations that have not ended.
func (g *Gateway) InvitationNames() (names []string) {
	for _, inv := range g.registry.allInvitations() {
		if inv.live(time.Now()) {
			names = append(names, inv.Name)
		}
	}
	return names
}
