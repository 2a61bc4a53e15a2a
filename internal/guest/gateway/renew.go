package gateway

import (
	"cmp"
	"context"
	"slices"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"golang.org/x/time/rate"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/internal/guest/wire"
)

// A guest changes its invitation without a break: it keeps its ID, its addresses and its link.
//
// It proves the new invitation on a second, short connection to any manager, with the key that it has. That manager
// stores one record, as for a new guest, so the renewal counts as a use and cannot be half done. But the record has the
// guest's ID, and more Renewals than its last one, which makes it the latest. The manager with the guest's link sees
// that in raft, and applies the invitation to the running session. A sweep later marks the former record as ended.
//
// A session always has the rights of the guest's latest record, whichever of its invitations the handshake has named.

var errJoinAnew = refusal(wire.CodeNotFound, "the guest cannot keep its identity with this invitation")

// An admission is what a session has from its guest's invitation.
type admission struct {
	inv              *invitation // only its end can change
	keyID            string
	upload, download *rate.Limiter // nil: no limit
}

func (s *session) inv() *invitation { return s.admission.Load().inv }

// admitBy gives the session an invitation. The limiters outlive the session, or each connection would have a new burst.
func (s *session) admitBy(inv *invitation) {
	a := &admission{inv: inv, keyID: wire.KeyID(inv.ID, s.key)}
	if inv.Bandwidth > 0 {
		// The burst is a quarter of a second. It has to hold a super-packet, or the limiter would never pass one.
		l := limit{rate.Limit(inv.Bandwidth), int(min(max(inv.Bandwidth/4, 2*pkt.MaxSuper), 1<<30))}
		a.upload, a.download = s.g.door.uploads.ofLimit(a.keyID, l), s.g.door.downloads.ofLimit(a.keyID, l)
	}
	s.admission.Store(a)
}

// latestInvitation returns the invitation of the guest's latest record, or the session's own if that is gone.
func (s *session) latestInvitation() *invitation {
	if rec := s.g.registry.guest(s.guestID); rec != nil {
		return cmp.Or(s.g.registry.invitation(rec.InvitationID), s.inv())
	}
	return s.inv()
}

// renew handles a connection that begins with [wire.Renew]. reason is as for [Gateway.admit].
func (g *Gateway) renew(s *session, req *wire.Renew) (reason string, err error) {
	ctx, cancel := context.WithTimeout(g.ctx, 2*storeTimeout)
	defer cancel()
	if reason, err := g.checkSecret(s.inv(), req.Secret); err != nil {
		return reason, err
	}
	if err := g.catchUp(ctx); err != nil {
		return refusedStore, err
	}
	keyID := s.admission.Load().keyID
	former, used := g.registry.guestOfKey(wire.KeyID(req.Former, s.key)), g.registry.record(keyID)
	if err := g.checkRenewal(former, s.inv(), req.Services); err != nil {
		return refusedEnded, err
	}
	s.guestID = former.ID
	next := *former
	next.KeyID, next.InvitationID, next.Renewals = keyID, s.inv().ID, former.Renewals+1
	switch {
	case used == nil:
		return g.enrol(ctx, s.inv(), next)
	case used.ID != former.ID: // another guest, which a manager may have removed
		return refusedEnded, errJoinAnew
	case used.KeyID == former.KeyID: // the last answer was lost
		return "", nil
	}
	next.Number = used.Number // it returns to an earlier invitation
	if err := g.updateRecord(ctx, keyID, func(rec *guest) { *rec = next }); err != nil {
		return refusedStore, err
	}
	return "", nil
}

// checkRenewal returns an error unless a guest, which may be nil, can go on with an invitation and serve some services.
func (g *Gateway) checkRenewal(rec *guest, inv *invitation, services []string) error {
	if rec == nil || g.registry.endOf(rec, time.Now()) != "" {
		return errJoinAnew
	}
	o := g.views.outline()
	for _, name := range services {
		if _, err := inv.servable(o, name); err != nil && !cerrdefs.IsNotFound(err) {
			return err
		}
	}
	if former := g.registry.invitation(rec.InvitationID); former == nil || !overlap(former.Networks, inv.Networks) {
		return errJoinAnew
	}
	return nil
}

func overlap(a, b []string) bool {
	return slices.ContainsFunc(a, func(name string) bool { return containsFold(b, name) })
}

// followRenewal applies the guest's latest invitation, and returns the message that says so, or none. dropLost then
// ends what the invitation does not allow.
func (s *session) followRenewal() []*wire.Message {
	old, inv := s.inv(), s.latestInvitation()
	if inv.ID == old.ID {
		return nil
	}
	s.recordVersion.Store(0) // the new record may be a copy from before this session
	s.admitBy(inv)
	s.g.upkeep.note(s.guestID)
	s.watchExpiry()
	s.g.views.refresh()
	if !inv.seesSameAs(old) {
		s.sent = nil
		for _, ep := range s.endpoints {
			ep.renewed = true
			s.limit(ep)
		}
		s.g.cfg.Networks.Switch().ReviewFlows() // those of instances
	}
	return []*wire.Message{{Welcome: s.describeInvitation()}}
}

// watchExpiry checks the guest's access when its invitation expires.
func (s *session) watchExpiry() {
	if expires := s.inv().Expires; !expires.IsZero() {
		s.expiry.Reset(time.Until(expires) + time.Millisecond)
	}
}
