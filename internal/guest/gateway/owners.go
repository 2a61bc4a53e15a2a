package gateway

import (
	"cmp"
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/policy"
)

// LeaseOwners says whose each lease is, for the rules of services. The result is by the lease's ID.
func LeaseOwners(records []model.Record, leases []model.Lease) map[string]*policy.Owner {
	r := newRegistry()
	r.apply(model.StoreChange{Records: records, Leases: leases})
	owners := make(map[string]*policy.Owner, len(leases))
	for _, from := range leases {
		if l := r.leaseByID(from.ID); l != nil {
			owners[l.ID] = r.ownerOf(l)
		}
	}
	return owners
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
