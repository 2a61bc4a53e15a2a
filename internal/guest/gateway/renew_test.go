package gateway_test

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest/gateway"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
)

// renew returns the guest as it connects by another invitation, and the manager's refusal of that.
func (g *rawGuest) renew(m *guesttest.Manager, token string) (*rawGuest, error) {
	next := newRawGuest(g.t, token)
	next.cert = g.cert
	return next, next.open(m, &wire.Message{Renew: &wire.Renew{Secret: next.token.Secret[:], Former: g.token.InvitationID()}})
}

func TestRenewalNeedsKeySecretAndUse(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager) {
		old, token := m.Invite(types.InviteRequest{Name: "old"}), m.Invite(types.InviteRequest{Name: "new", Uses: 1})
		g, other := newRawGuest(t, old), newRawGuest(t, old)
		guesttest.Check(t, g.join(m))
		_, err := other.renew(m, token)
		guesttest.WantError(t, err, cerrdefs.ErrNotFound, "cannot keep its identity")
		wrong := newRawGuest(t, token).token
		wrong.Secret[0]++
		_, err = g.renew(m, wrong.Encode())
		guesttest.WantError(t, err, cerrdefs.ErrPermissionDenied, "secret is wrong")
		for range 2 { // as after a lost answer
			if next, err := g.renew(m, token); err != nil || next.id != g.id {
				t.Fatalf("guest %s is %s after the renewal: %v", g.id, next.id, err)
			}
		}
		wantInvitation(t, m, "new", types.InvitationUsedUp, 1)
		guesttest.Check(t, other.join(m))
		_, err = other.renew(m, token)
		guesttest.WantError(t, err, cerrdefs.ErrPermissionDenied, "used up")

		guesttest.Check(t, m.RemoveGuest(t.Context(), g.id))
		guesttest.WantError(t, g.join(m), wire.ErrEnded, "has removed")
		_, err = g.renew(m, m.Invite(types.InviteRequest{Name: "third"}))
		guesttest.WantError(t, err, cerrdefs.ErrNotFound, "cannot keep its identity")
	})
}

func TestRenewedGuestHasOnlyItsLatestRights(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, a *guesttest.Manager) {
		b := a.Swarm.OfflineManager("b")
		a.Swarm.AddService(model.ServiceOutline{Name: "shop", Sidecar: true}, "staging")
		wide := a.Invite(types.InviteRequest{Name: "wide", Networks: []string{"staging", "prod"}, Services: []string{"shop"}})
		g, prod := newRawGuest(t, wide), wire.Attach{Endpoint: "a", Network: a.Swarm.Network("prod").ID}
		guesttest.Check(t, g.connect(a, wire.Hello{Secret: g.token.Secret[:]}))
		guesttest.Check(t, g.attach(prod))
		_, err := g.request(wire.Message{Serve: &wire.Serve{Service: "shop", Direct: true}})
		guesttest.Check(t, err)
		narrow, err := g.renew(b, b.Invite(types.InviteRequest{Name: "narrow"}))
		guesttest.Check(t, err)
		time.Sleep(time.Second)
		if left := slices.Concat(a.Swarm.Endpoints("prod"), a.Swarm.Endpoints("staging")); len(left) > 0 {
			t.Errorf("it still has %v", left)
		}
		time.Sleep(20 * time.Second)
		if left := a.Swarm.Leases(); len(left) > 0 {
			t.Errorf("it still has %v", left)
		}
		a.Stop()
		a.Resume()
		guesttest.Check(t, g.join(a)) // its handshake names the former invitation
		guesttest.WantError(t, g.attach(prod), cerrdefs.ErrNotFound, "invitation narrow does not have it")

		_, err = narrow.renew(a, wide)
		guesttest.Check(t, err)
		time.Sleep(time.Second)
		guesttest.Check(t, g.attach(prod))
		wantInvitation(t, a, "wide", types.InvitationActive, 1)
		_, err = g.renew(a, a.Invite(types.InviteRequest{Name: "brief", Expires: 3}))
		guesttest.Check(t, err)
		guesttest.WantError(t, g.end(), wire.ErrEnded, "brief has expired")
	})
}

func TestOwnersFollowARenewal(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager) {
		g, owners := joinRaw(t, m, types.InviteRequest{}), gateway.NewLeaseOwners()
		leases := []model.Lease{{ID: "l", Data: fmt.Appendf(nil, `{"Guest":%q,"Endpoint":"a"}`, g.id)}}
		invitation := func() string {
			return owners.Of(slices.Collect(maps.Values(m.Swarm.Records())), leases)["l"].Invitation
		}
		before := invitation()
		_, err := g.renew(m, m.Invite(types.InviteRequest{Name: "second"}))
		guesttest.Check(t, err)
		if got := []string{before, invitation(), owners.Of(nil, leases)["l"].Invitation}; !slices.Equal(got, []string{"team", "second", ""}) {
			t.Errorf("rules see the invitations %q", got)
		}
	})
}
