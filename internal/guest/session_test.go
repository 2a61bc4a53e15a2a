//go:build linux

package guest_test

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
	"github.com/ovnd/ovnd/internal/testutil/bubble"
)

// inVirtualTime runs a test with "a", the only manager of a new swarm, and the configuration of a guest.
func inVirtualTime(t *testing.T, test func(*testing.T, *guesttest.Manager, guest.Config)) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		m := guesttest.NewSwarm(t).OfflineManager("a")
		test(t, m, guest.Config{Token: m.Invite(types.InviteRequest{}), Dial: m.Swarm.Dial})
	})
}

func wantConnections(t *testing.T, m *guesttest.Manager, want uint64) {
	t.Helper()
	if got := m.Counters(); got.Joins != want || len(got.Refused) > 0 {
		t.Errorf("the manager has accepted %d connections and refused %v, want %d and none", got.Joins, got.Refused, want)
	}
}

// In virtual time a pong arrives at the instant of its ping, as it does by Windows' clock in a LAN.
func TestCoarseClock(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager, cfg guest.Config) {
		guesttest.Join(t, cfg)
		time.Sleep(5 * time.Minute)
		wantConnections(t, m, 1)
	})
}

func TestGuestLeavesAManagerThatIsCutOff(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, a *guesttest.Manager, cfg guest.Config) {
		b, c := a.Swarm.OfflineManager("b"), a.Swarm.OfflineManager("c")
		client := guesttest.Join(t, cfg)
		e := guesttest.Attach(t, client, "staging")

		// Without a quorum no manager is better.
		for _, m := range []*guesttest.Manager{a, b, c} {
			m.SetCutOff(true)
		}
		time.Sleep(5 * time.Minute)
		if st := client.Status(); st.Manager != a.Addr() || !st.NoLeader {
			t.Errorf("without a quorum: %+v", st)
		}
		wantConnections(t, a, 1)
		wantConnections(t, b, 0)

		c.SetCutOff(false)
		time.Sleep(20 * time.Second)
		if st := client.Status(); st.Manager != c.Addr() || st.NoLeader {
			t.Fatalf("beside a manager with a leader: %+v", st)
		}
		a.SetCutOff(false)
		time.Sleep(time.Minute)
		guesttest.Check(t, e.Announce(t.Context(), "laptop"))
		wantConnections(t, c, 1)
	})
}

func TestGuestWaitsForAnElection(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, a *guesttest.Manager, cfg guest.Config) {
		a.Swarm.OfflineManager("b")
		client := guesttest.Join(t, cfg)
		a.SetCutOff(true)
		time.Sleep(1500 * time.Millisecond)
		a.SetCutOff(false)
		time.Sleep(time.Minute)
		if st := client.Status(); st.Manager != a.Addr() || st.NoLeader {
			t.Errorf("after an election: %+v", st)
		}
	})
}

// A lookup that finds nothing sends no packet, but the directory may be stale because the connection is dead.
func TestLookupChecksTheConnection(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager, cfg guest.Config) {
		c := guesttest.Join(t, cfg)
		time.Sleep(2 * time.Second)
		m.Mute()
		_, err := c.Networks(t.Context(), nil)
		guesttest.Check(t, err)
		time.Sleep(5 * time.Second)
		wantConnections(t, m, 2)
	})
}

// A line carries a guest's connections until its machine vanishes. Then it passes nothing, not even a close.
type line struct {
	net.Conn
	cut *atomic.Bool
}

func (l line) Write(b []byte) (int, error) {
	if l.cut.Load() {
		return len(b), nil
	}
	return l.Conn.Write(b)
}

func (l line) Close() error {
	if l.cut.Load() {
		return l.SetReadDeadline(time.Now())
	}
	return l.Conn.Close()
}

func TestVanishedMachineLosesItsNames(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager, cfg guest.Config) {
		next := guesttest.Attach(t, guesttest.Join(t, cfg), "staging")
		var cut atomic.Bool
		cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			if cut.Load() {
				return nil, net.ErrClosed
			}
			conn, err := m.Swarm.Dial(ctx, addr)
			return line{conn, &cut}, err
		}
		guesttest.Check(t, guesttest.Attach(t, guesttest.Join(t, cfg), "staging").Announce(t.Context(), "api"))
		time.Sleep(5 * time.Minute)
		wantConnections(t, m, 2)
		guesttest.WantError(t, next.Announce(t.Context(), "api"), cerrdefs.ErrConflict, "in use")
		cut.Store(true)
		time.Sleep(11 * time.Second)
		guesttest.Check(t, next.Announce(t.Context(), "api"))
	})
}

func TestCancelledJoinSaysGoodbye(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager, cfg guest.Config) {
		ctx, cancel := context.WithCancel(t.Context())
		m.BeforeWrite(func() {
			cancel()
			time.Sleep(100 * time.Millisecond)
		})
		_, err := guest.Join(ctx, cfg)
		guesttest.WantError(t, err, context.Canceled, "")
		time.Sleep(time.Second)
		if list, _ := m.Guests(t.Context()); len(list) != 1 || list[0].State != types.GuestEnded {
			t.Errorf("the manager lists %+v, want one guest that has ended", list)
		}
	})
}

// A container may be frozen for so long that the swarm gives its ephemeral guest up. A guest that was removed stays out.
func TestEphemeralGuestReturnsAfterAnyAbsence(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager, cfg guest.Config) {
		client := guesttest.Join(t, cfg)
		old := guesttest.Attach(t, client, "staging")
		m.SetUnreachable(true)
		time.Sleep(13 * time.Hour)
		m.SetUnreachable(false)
		if guesttest.Attach(t, client, "staging"); old.Err() == nil {
			t.Error("it keeps an address that the swarm has taken back")
		}
		guesttest.Check(t, m.RemoveGuest(t.Context(), client.Status().ID))
		if time.Sleep(time.Minute); !client.Status().Ended {
			t.Errorf("after its removal: %+v", client.Status())
		}
	})
}
