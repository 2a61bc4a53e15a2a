package gateway_test

import (
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
	"github.com/ovnd/ovnd/internal/guest/wire"
)

func TestWrongSecret(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager) {
		g := newRawGuest(t, m.Invite(types.InviteRequest{}))
		guesttest.WantError(t, g.connect(m, wire.Hello{Secret: []byte("wrong")}), cerrdefs.ErrPermissionDenied, "secret is wrong")
		wantInvitation(t, m, "team", types.InvitationActive, 0)
		guesttest.Check(t, g.join(m))
		if c := m.Counters(); c.Refused["secret"] != 1 || c.Joins != 1 || len(c.Connected) != 1 {
			t.Errorf("counters %+v", c)
		}
	})
}

// The refusal costs no use of the invitation, so the guest can join after its upgrade.
func TestGuestWithoutRevision(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager) {
		g := newRawGuest(t, m.Invite(types.InviteRequest{Uses: 1}))
		old := &wire.Message{Hello: &wire.Hello{Secret: g.token.Secret[:], Hostname: "laptop"}}
		guesttest.WantError(t, g.open(m, old), cerrdefs.ErrPermissionDenied, "guest laptop runs ovnd 0.10 or older")
		wantInvitation(t, m, "team", types.InvitationActive, 0)
		guesttest.Check(t, g.join(m))
	})
}

// A manager that may lack a guest's record must not send it away for good.
func TestUnknownKey(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager) {
		g := newRawGuest(t, m.Invite(types.InviteRequest{}))
		guesttest.WantError(t, g.connect(m, wire.Hello{}), cerrdefs.ErrUnavailable, "does not know this guest yet")
		time.Sleep(time.Minute)
		m.SetCutOff(true)
		guesttest.WantError(t, g.connect(m, wire.Hello{}), cerrdefs.ErrUnavailable, "does not know this guest yet")
		m.SetCutOff(false)
		guesttest.WantError(t, g.connect(m, wire.Hello{}), wire.ErrEnded, "no record of this guest")
	})
}

func TestWithoutAQuorum(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager) {
		token, network := m.Invite(types.InviteRequest{}), m.Swarm.Network("staging").ID
		g := newRawGuest(t, token)
		guesttest.Check(t, g.join(m))
		guesttest.Check(t, g.attach(wire.Attach{Endpoint: "old", Network: network}))
		m.SetCutOff(true)
		guesttest.Check(t, g.connect(m, wire.Hello{Endpoints: []string{"old"}}))
		guesttest.Check(t, g.attach(wire.Attach{Endpoint: "old", Network: network, Resume: true}))
		guesttest.WantError(t, g.attach(wire.Attach{Endpoint: "new", Network: network}), cerrdefs.ErrUnavailable, "no leader")
		guesttest.WantError(t, newRawGuest(t, token).join(m), cerrdefs.ErrUnavailable, "no leader")
	})
}

func TestNamesCannotWriteToATerminal(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager) {
		g := newRawGuest(t, m.Invite(types.InviteRequest{}))
		guesttest.Check(t, g.connect(m, wire.Hello{Secret: g.token.Secret[:], Hostname: "a\x1b[2J", OS: "b\n", Version: "c\r"}))
		if got := m.WaitForState(g.id, types.GuestConnected); got.Name+got.OS+got.Version != "a?[2Jb?c?" {
			t.Errorf("listed as %q, %q, %q", got.Name, got.OS, got.Version)
		}
	})
}

func TestSilentStrangers(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager) {
		g := newRawGuest(t, m.Invite(types.InviteRequest{}))
		began, lasted := time.Now(), make(chan time.Duration)
		for range 70 {
			near, far := net.Pipe()
			m.Accept(far)
			go func() {
				io.Copy(io.Discard, near)
				lasted <- time.Since(began)
			}()
		}
		count := make(map[time.Duration]int)
		for range 70 {
			count[<-lasted]++
		}
		if count[0] != 6 || count[10*time.Second] != 64 {
			t.Errorf("connections by lifetime: %v; want 64 of 10s, and the others closed at once", count)
		}
		synctest.Wait()
		guesttest.Check(t, g.join(m))
	})
}

func TestRateOfConnections(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager) {
		g := newRawGuest(t, m.Invite(types.InviteRequest{}))
		for range 20 {
			guesttest.Check(t, g.join(m))
		}
		guesttest.WantError(t, g.join(m), cerrdefs.ErrUnavailable, "connects too often")
		time.Sleep(time.Second)
		guesttest.Check(t, g.join(m))
	})
}

func TestRateOfRequests(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager) {
		g, began := joinRaw(t, m, types.InviteRequest{}), time.Now()
		for range 340 {
			_, err := g.request(wire.Message{})
			guesttest.WantError(t, err, cerrdefs.ErrInvalidArgument, "does not know this request")
		}
		if took := time.Since(began).Round(100 * time.Millisecond); took != 2*time.Second {
			t.Errorf("40 requests after the first 300 took %s, want 2s", took)
		}
	})
}

func TestSilentGuest(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager) {
		g := joinRaw(t, m, types.InviteRequest{})
		guesttest.Check(t, g.attach(wire.Attach{Endpoint: "a", Network: m.Swarm.Network("staging").ID}))
		for range 5 {
			time.Sleep(wire.KeepAlive)
			guesttest.Check(t, g.link.Ping())
		}
		began := time.Now()
		guesttest.WantError(t, g.end(), net.ErrClosed, "")
		if lasted := time.Since(began); lasted != 80*time.Second {
			t.Errorf("the connection has outlived %s of silence, want 80s", lasted)
		}
		listed := m.WaitForState(g.id, types.GuestDisconnected)
		if len(listed.Addresses) != 1 || len(m.Swarm.Endpoints("staging")) > 0 {
			t.Errorf("the guest has the addresses %v, and gossip %v; want one, and nothing", listed.Addresses, m.Swarm.Endpoints("staging"))
		}
	})
}

func TestOneConnectionInTheSwarm(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, a *guesttest.Manager) {
		b := a.Swarm.OfflineManager("b")
		first := joinRaw(t, a, types.InviteRequest{})
		time.Sleep(time.Second)
		second := *first
		guesttest.Check(t, second.connect(b, wire.Hello{}))
		guesttest.WantError(t, first.end(), cerrdefs.ErrConflict, "another program has connected")
		synctest.Wait()
		if got := a.WaitForState(first.id, types.GuestConnected); got.Manager != "b" {
			t.Errorf("the guest is listed at manager %s, want b", got.Manager)
		}
	})
}
