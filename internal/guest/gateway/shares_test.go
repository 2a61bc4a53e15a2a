package gateway_test

import (
	"fmt"
	"testing"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
)

// fill joins as a new guest, and takes addresses on the network "net" until it is refused.
func fill(t *testing.T, m *guesttest.Manager, token string, want int, refusal string) *rawGuest {
	t.Helper()
	g := newRawGuest(t, token)
	guesttest.Check(t, g.join(m))
	for got := 0; ; got++ {
		if err := g.attach(wire.Attach{Endpoint: fmt.Sprint(got), Network: m.Swarm.Network("net").ID}); err != nil {
			guesttest.WantError(t, err, cerrdefs.ErrPermissionDenied, refusal)
			if got != want {
				t.Errorf("the guest has %d addresses, want %d", got, want)
			}
			return g
		}
	}
}

func inviteToNet(m *guesttest.Manager, name string) string {
	return m.Invite(types.InviteRequest{Name: name, Networks: []string{"net"}})
}

func TestSharesOfAddresses(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager) {
		m.Swarm.AddNetwork(model.Network{Name: "net"}, "10.3.0.0/26")
		ci := inviteToNet(m, "ci")
		fill(t, m, ci, 25, "the rest is for other guests")
		fill(t, m, ci, 3, "the rest is for other invitations")
		fill(t, m, inviteToNet(m, "team"), 4, "the rest is for tasks")
	})
}

func TestNewcomerGetsAnIdleAddress(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager) {
		m.Swarm.AddNetwork(model.Network{Name: "net"}, "10.3.0.0/29")
		ci, team := inviteToNet(m, "ci"), inviteToNet(m, "team")
		fill(t, m, ci, 4, "for tasks").link.Close()
		fill(t, m, ci, 0, "for tasks") // the first one may be changing its Wi-Fi
		time.Sleep(time.Hour)
		fill(t, m, team, 1, "for tasks") // of another invitation it evicts only for its first address
		fill(t, m, ci, 3, "for tasks")
		if leases := m.Swarm.Leases(); len(leases) != 4 {
			t.Errorf("leases %v, want 4", leases)
		}
	})
}

// Requests that wait for raft count too.
func TestSimultaneousGuestsLeaveHalfToTasks(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager) {
		m.Swarm.AddNetwork(model.Network{Name: "net"}, "10.3.0.0/29")
		token, guests := inviteToNet(m, "ci"), make([]*rawGuest, 7)
		for i := range guests {
			guests[i] = newRawGuest(t, token)
			guesttest.Check(t, guests[i].join(m))
		}
		m.BeforeWrite(func() { time.Sleep(time.Second) })
		for _, g := range guests {
			g.link.Write(&wire.Message{Attach: &wire.Attach{Endpoint: "a", Network: m.Swarm.Network("net").ID}})
		}
		time.Sleep(20 * time.Second)
		m.BeforeWrite(nil)
		if leases := m.Swarm.Leases(); len(leases) != 4 {
			t.Errorf("leases %v, want 4", leases)
		}
	})
}

func TestShareOfGuests(t *testing.T) {
	const share = 8750
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager) {
		ci := m.Invite(types.InviteRequest{Name: "ci"})
		id, _ := guest.InvitationID(ci)
		m.Stop()
		for n := 1; n <= share; n++ {
			putGuest(m.Swarm, id, n, record{"ID": fmt.Sprint("job", n), "Since": time.Now().Add(-time.Hour), "Ephemeral": n == 7})
		}
		m.Resume()
		guesttest.Check(t, newRawGuest(t, ci).join(m))
		m.WaitForState("job7", types.GuestEnded)
		guesttest.WantError(t, newRawGuest(t, ci).join(m), cerrdefs.ErrPermissionDenied, "the rest is for other invitations")
		joinRaw(t, m, types.InviteRequest{})
	})
}
