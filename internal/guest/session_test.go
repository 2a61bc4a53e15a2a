//go:build linux

package guest_test

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
)

// inVirtualTime runs a test with "a", the only manager of a new swarm, and the configuration of a guest.
func inVirtualTime(t *testing.T, test func(*testing.T, *guesttest.Manager, guest.Config)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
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

// No packet of its own wakes a guest for which others wait. An idle one keeps long pauses.
func TestPausesInAnOutage(t *testing.T) {
	for name, c := range map[string]struct {
		sidecar, named, answers bool
		least, most             time.Duration
	}{
		"sidecar":               {sidecar: true, most: time.Second},
		"named":                 {named: true, most: time.Second},
		"idle":                  {least: 15 * time.Second, most: 30 * time.Second},
		"an overloaded manager": {sidecar: true, answers: true, least: 2 * time.Second, most: 4 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, m *guesttest.Manager, cfg guest.Config) {
				var cut atomic.Bool
				var last atomic.Pointer[time.Time]
				began := time.Now()
				cfg.Moves, cfg.Dial = c.sidecar, func(ctx context.Context, addr string) (net.Conn, error) {
					if before := last.Swap(new(time.Now())); time.Since(began) > 90*time.Second && ctx.Err() == nil {
						if pause := time.Since(*before); pause < c.least || pause > c.most {
							t.Errorf("a pause of %v, want %v to %v", pause, c.least, c.most)
						}
					}
					if cut.Load() && !c.answers {
						return nil, net.ErrClosed
					}
					return m.Swarm.Dial(ctx, addr)
				}
				if e := guesttest.Attach(t, guesttest.Join(t, cfg), "staging"); c.named {
					guesttest.Check(t, e.Announce(t.Context(), "laptop"))
				}
				cut.Store(true)
				m.SetUnreachable(true)
				time.Sleep(3 * time.Minute)
			})
		})
	}
}

// A renewal must not depend on the one manager that the user has named, nor on the one that has the guest's link.
func TestRenewalWhileItsManagerIsLost(t *testing.T) {
	for name, writesLeft := range map[string]int32{"before the handshake": 0, "after the handshake": 2} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, a *guesttest.Manager, cfg guest.Config) {
				b := a.Swarm.OfflineManager("b")
				var cut, renewing atomic.Bool
				cfg.Managers, cfg.Dial = []string{a.Addr()}, func(ctx context.Context, addr string) (net.Conn, error) {
					conn, err := a.Swarm.Dial(ctx, addr)
					if addr != a.Addr() {
						return conn, err
					}
					writes := new(atomic.Int32)
					return beforeWrite{line{conn, &cut}, func() {
						if writes.Add(1) == writesLeft+1 && renewing.Load() {
							cut.Store(true)
						}
					}}, err
				}
				time.Sleep(time.Second)
				c := guesttest.Join(t, cfg)
				guesttest.Check(t, guesttest.Attach(t, c, "staging").Announce(t.Context(), "laptop"))
				token := b.Invite(types.InviteRequest{Name: "next"})
				time.Sleep(10 * time.Second)
				renewing.Store(true)
				began := time.Now()
				guesttest.Check(t, c.Renew(t.Context(), token, cfg.Managers, nil))
				if took, st := time.Since(began), c.Status(); st.Invitation != "next" || took > 7*time.Second {
					t.Errorf("after %v the guest has invitation %s", took, st.Invitation)
				}
			})
		})
	}
}

type beforeWrite struct {
	net.Conn
	do func()
}

func (c beforeWrite) Write(b []byte) (int, error) {
	c.do()
	return c.Conn.Write(b)
}
