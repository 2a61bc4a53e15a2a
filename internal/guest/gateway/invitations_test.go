package gateway_test

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

func wantInvitation(t *testing.T, m *guesttest.Manager, term, state string, used int) {
	t.Helper()
	if inv, err := m.Invitation(t.Context(), term); err != nil || inv.State != state || inv.Used != used {
		t.Errorf("invitation %s is %s with %d uses, %v; want %s with %d", term, inv.State, inv.Used, err, state, used)
	}
}

func TestBadInvitations(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager) {
		m.Swarm.AddNetwork(model.Network{Name: "ingress", Ingress: true}, "10.0.0.0/24")
		m.Swarm.AddService(model.ServiceOutline{Name: "db"}, "prod", "ingress")
		m.Invite(types.InviteRequest{Name: "dave"})
		for want, change := range map[string]func(*types.InviteRequest){
			"invalid name":      func(r *types.InviteRequest) { r.Name = "a/b" },
			"exists already":    func(r *types.InviteRequest) { r.Name = "DAVE" },
			"needs a network":   func(r *types.InviteRequest) { r.Networks = nil },
			"32 networks":       func(r *types.InviteRequest) { r.Networks = make([]string, 33) },
			"absent not found":  func(r *types.InviteRequest) { r.Networks = []string{"absent"} },
			"ingress network":   func(r *types.InviteRequest) { r.Networks = []string{"ingress"} },
			"--uses":            func(r *types.InviteRequest) { r.Uses = -1 },
			"--expires":         func(r *types.InviteRequest) { r.Expires = 1 << 62 },
			"--bandwidth":       func(r *types.InviteRequest) { r.Bandwidth = -5 },
			"--addr":            func(r *types.InviteRequest) { r.Managers = []string{"http://host"} },
			"web not found":     func(r *types.InviteRequest) { r.Replace = []string{"web"} },
			"db is on none of ": func(r *types.InviteRequest) { r.Replace = []string{"db"} },
		} {
			req := types.InviteRequest{Name: "carol", Networks: []string{"staging"}}
			change(&req)
			_, err := m.CreateInvitation(t.Context(), req)
			guesttest.WantError(t, err, nil, want)
		}
	})
}

func TestToken(t *testing.T) {
	a := guesttest.Start(t)
	b := a.Swarm.Manager("b")
	token, _ := wire.ParseToken(b.Invite(types.InviteRequest{}))
	if want := []string{b.Addr(), a.Addr()}; !slices.Equal(token.Managers, want) {
		t.Errorf("the token has the managers %v, want %v", token.Managers, want)
	}
	for _, record := range a.Swarm.Records() {
		if bytes.Contains(record.Data, []byte(base64.StdEncoding.EncodeToString(token.Secret[:]))) {
			t.Error("raft has the token's secret")
		}
	}
	inv, err := b.Invitation(t.Context(), token.InvitationID()[:6])
	if err != nil || inv.Token != "" || inv.ExpiresAt.Sub(inv.CreatedAt) != 7*24*time.Hour {
		t.Errorf("%+v, %v; want an invitation for a week, without its token", inv, err)
	}
	token, _ = wire.ParseToken(b.Invite(types.InviteRequest{Name: "far", Managers: []string{"swarm.example"}}))
	if !slices.Equal(token.Managers, []string{"swarm.example:2377"}) {
		t.Errorf("the token has the managers %v in spite of --addr", token.Managers)
	}
}

func TestUsesCountAcrossManagers(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, a *guesttest.Manager) {
		managers := []*guesttest.Manager{a, a.Swarm.OfflineManager("b")}
		token := a.Invite(types.InviteRequest{Uses: 3})
		synctest.Wait()
		for _, m := range managers {
			m.BeforeWrite(func() { time.Sleep(time.Millisecond) }) // so both want the same number
		}
		results := make(chan error)
		for i := range 8 {
			g := newRawGuest(t, token)
			go func() { results <- g.join(managers[i%2]) }()
		}
		joined := 0
		for range 8 {
			if err := <-results; err == nil {
				joined++
			} else {
				guesttest.WantError(t, err, cerrdefs.ErrPermissionDenied, "used up")
			}
		}
		if joined != 3 {
			t.Errorf("%d machines have joined, want 3", joined)
		}
		synctest.Wait()
		wantInvitation(t, a, "team", types.InvitationUsedUp, 3)
	})
}

func TestExpiry(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager) {
		began, token := time.Now(), m.Invite(types.InviteRequest{Expires: 33})
		g := newRawGuest(t, token)
		guesttest.Check(t, g.join(m))
		guesttest.WantError(t, g.end(), wire.ErrEnded, "invitation team has expired")
		if lasted := time.Since(began).Round(100 * time.Millisecond); lasted != 33*time.Second {
			t.Errorf("access has lasted %s, want 33s", lasted)
		}
		guesttest.WantError(t, g.join(m), wire.ErrEnded, "has expired")
		guesttest.WantError(t, newRawGuest(t, token).join(m), wire.ErrEnded, "has expired")
		wantInvitation(t, m, "team", types.InvitationExpired, 1)
	})
}

func TestRemovalReachesAllManagers(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, a *guesttest.Manager) {
		b := a.Swarm.OfflineManager("b")
		g, other := joinRaw(t, a, types.InviteRequest{}), joinRaw(t, a, types.InviteRequest{Name: "other"})
		guesttest.Check(t, g.attach(wire.Attach{Endpoint: "a", Network: a.Swarm.Network("staging").ID}))
		began := time.Now()
		guesttest.Check(t, b.RemoveInvitation(t.Context(), "team"))
		guesttest.WantError(t, g.end(), wire.ErrEnded, "invitation team was removed")
		if time.Since(began) > 0 {
			t.Errorf("access has ended only after %s", time.Since(began))
		}
		eventually.Within(guesttest.Patience).True(t, "the address is released", func() bool { return len(a.Swarm.Leases()) == 0 })
		a.WaitForState(other.id, types.GuestConnected)
		wantInvitation(t, a, "team", types.InvitationRemoved, 1)

		// The name is free again, and the new invitation does not bring the old guest back.
		a.Invite(types.InviteRequest{})
		wantInvitation(t, a, "team", types.InvitationActive, 0)
		guesttest.WantError(t, g.join(a), wire.ErrEnded, "was removed")
	})
}

func TestGuestTerms(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager) {
		token := m.Invite(types.InviteRequest{})
		first, second := newRawGuest(t, token), newRawGuest(t, token)
		for _, g := range []*rawGuest{first, second} {
			guesttest.Check(t, g.connect(m, wire.Hello{Secret: g.token.Secret[:], Hostname: "laptop"}))
		}
		guesttest.WantError(t, m.RemoveGuest(t.Context(), "laptop"), cerrdefs.ErrInvalidArgument, "ambiguous")
		guesttest.WantError(t, m.RemoveGuest(t.Context(), ""), cerrdefs.ErrNotFound, "not found")
		guesttest.Check(t, m.RemoveGuest(t.Context(), second.id[:8]))
		guesttest.WantError(t, second.end(), wire.ErrEnded, "a manager has removed this guest")
		if got, err := m.Guest(t.Context(), "laptop"); err != nil || got.ID != first.id || got.State != types.GuestConnected {
			t.Errorf("the name means %+v, %v; want the guest that has not ended", got, err)
		}
	})
}

func TestEvents(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, a *guesttest.Manager) {
		b := a.Swarm.OfflineManager("b")
		synctest.Wait()
		g := joinRaw(t, a, types.InviteRequest{})
		for _, step := range []func(){
			func() { g.link.Close() },
			func() { guesttest.Check(t, g.connect(a, wire.Hello{})) },
			func() { guesttest.Check(t, a.RemoveGuest(t.Context(), g.id)) },
			func() { guesttest.Check(t, a.RemoveInvitation(t.Context(), "team")) },
		} {
			time.Sleep(time.Second)
			step()
		}
		synctest.Wait()
		const want = "[invitation:create guest:join guest:disconnect guest:connect guest:end invitation:remove]"
		if got := fmt.Sprint(events(b)); got != want {
			t.Errorf("the other manager's events:\n got %s\nwant %s", got, want)
		}
	})
}

func events(m *guesttest.Manager) (list []string) {
	past, _, cancel, _ := model.Subscribe(m.Events)
	defer cancel()
	for _, e := range past {
		list = append(list, fmt.Sprint(e.Type, ":", e.Action))
	}
	return list
}

// Guests choose their names, and "guest ls" prints 12 characters of an ID.
func TestNameDoesNotHideAnID(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager) {
		meant := joinRaw(t, m, types.InviteRequest{})
		shortID, token := meant.id[:12], m.Invite(types.InviteRequest{Name: "other"})
		ended, live := newRawGuest(t, token), newRawGuest(t, token)
		for _, g := range []*rawGuest{ended, live} {
			guesttest.Check(t, g.connect(m, wire.Hello{Secret: g.token.Secret[:], Hostname: shortID}))
		}
		for _, decoy := range []*rawGuest{ended, live} {
			guesttest.Check(t, m.RemoveGuest(t.Context(), decoy.id))
			if got, err := m.Guest(t.Context(), shortID); err != nil || got.ID != meant.id {
				t.Errorf("%s means the %s guest %s, %v", shortID, got.State, got.ID, err)
			}
		}
	})
}
