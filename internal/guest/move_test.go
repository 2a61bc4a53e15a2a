//go:build linux

package guest_test

import (
	"context"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
)

// withSidecars runs a test in virtual time, with three managers and the configuration of a sidecar of "shop".
func withSidecars(t *testing.T, test func(*testing.T, []*guesttest.Manager, guest.Config)) {
	inVirtualTime(t, func(t *testing.T, a *guesttest.Manager, cfg guest.Config) {
		managers := []*guesttest.Manager{a, a.Swarm.OfflineManager("b"), a.Swarm.OfflineManager("c")}
		a.Swarm.AddService(model.ServiceOutline{Name: "shop", Sidecar: true}, "staging")
		cfg.Token, cfg.Moves = a.Invite(types.InviteRequest{Name: "pods", Services: []string{"shop"}}), true
		time.Sleep(time.Second)
		test(t, managers, cfg)
	})
}

// serve makes a guest a ready instance of "shop".
func serve(t *testing.T, c *guest.Client) (*guest.Replacement, error) {
	r, _, err := c.Serve(t.Context(), &wire.Target{Service: "shop"}, wire.Ports{})
	if err == nil {
		r.SetState(t.Context(), wire.Ready)
	}
	return r, err
}

// startSidecars returns a function that counts the sidecars at a manager, and fails the test if an instance has ended.
func startSidecars(t *testing.T, cfg guest.Config, count int) (at func(*guesttest.Manager) int) {
	instances := make(map[*guest.Client]*guest.Replacement)
	for range count {
		c := guesttest.Join(t, cfg)
		r, err := serve(t, c)
		guesttest.Check(t, err)
		instances[c] = r
	}
	return func(m *guesttest.Manager) (n int) {
		t.Helper()
		for c, r := range instances {
			guesttest.Check(t, r.Err())
			if c.Status().Manager == m.Addr() {
				n++
			}
		}
		return n
	}
}

func TestSidecarsSpreadAfterARollingRestart(t *testing.T) {
	withSidecars(t, func(t *testing.T, managers []*guesttest.Manager, cfg guest.Config) {
		at := startSidecars(t, cfg, 40) // by chance a manager has none in one run of three million
		counts := func() []int { return []int{at(managers[0]), at(managers[1]), at(managers[2])} }
		before, leases := counts(), managers[0].Swarm.Leases()
		for _, m := range managers {
			ctx, cancel := context.WithTimeout(t.Context(), 8*time.Second)
			defer cancel()
			if m.Leave(ctx); at(m) > 0 {
				t.Errorf("%d sidecars stay at a manager that stops", at(m))
			}
			m.Stop()
			m.Resume()
		}
		time.Sleep(40 * time.Second)
		if after := counts(); !slices.Equal(after, before) || slices.Min(after) == 0 {
			t.Errorf("the managers have %v sidecars, and had %v", after, before)
		}
		if !slices.Equal(managers[0].Swarm.Leases(), leases) {
			t.Error("the leases have changed")
		}
	})
}

// A manager can take seconds to stop, as with --stop-delay. A sidecar that came then would lose its connections.
func TestNoSidecarComesToAManagerThatStops(t *testing.T) {
	withSidecars(t, func(t *testing.T, managers []*guesttest.Manager, cfg guest.Config) {
		stopping := managers[2]
		stopping.Leave(t.Context()) // it has no guest yet
		at := startSidecars(t, cfg, 20)
		time.Sleep(40 * time.Second)
		if n := at(stopping); n > 0 {
			t.Errorf("%d sidecars have come", n)
		}
	})
}

func TestSidecarsPreferANearManager(t *testing.T) {
	withSidecars(t, func(t *testing.T, managers []*guesttest.Manager, cfg guest.Config) {
		near := managers[2]
		cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := near.Swarm.Dial(ctx, addr)
			var line simLine
			if line.set(quality{delay: 40 * time.Millisecond}); addr == near.Addr() {
				line.set(quality{delay: time.Millisecond})
			}
			return line.wrap(conn), err
		}
		near.Swarm.Edit(func(o *model.Outline) { o.HasDockerNodes = true })
		at := startSidecars(t, cfg, 15)
		if time.Sleep(30 * time.Second); at(near) == 15 {
			t.Error("they have moved beside an old node, which would reset their connections")
		}
		near.Swarm.Edit(func(o *model.Outline) { o.HasDockerNodes = false })
		cfg.Managers = []string{managers[0].Addr()}
		given := startSidecars(t, cfg, 1)
		if time.Sleep(30 * time.Second); at(near) != 15 || given(managers[0]) != 1 {
			t.Errorf("%d of 15 are at the near manager, and %d of 1 at the given one", at(near), given(managers[0]))
		}
	})
}

// One follower misses the dead leader first. The other still believes in it, and learns of the next one a moment earlier.
func TestElectionMovesNoSidecar(t *testing.T) {
	withSidecars(t, func(t *testing.T, managers []*guesttest.Manager, cfg guest.Config) {
		a, b := managers[0], managers[1]
		cfg.Managers = []string{a.Addr()}
		startSidecars(t, cfg, 5)
		managers[2].SetUnreachable(true)
		b.SetLagging(true)
		a.SetCutOff(true)
		time.Sleep(18 * time.Second)
		b.SetLagging(false)
		time.Sleep(time.Second)
		a.SetCutOff(false)
		time.Sleep(time.Minute)
		if joins := b.Counters().Joins; joins > 0 {
			t.Errorf("%d sidecars have moved", joins)
		}
	})
}

func TestManagerWithAnOldViewTakesNothing(t *testing.T) {
	withSidecars(t, func(t *testing.T, managers []*guesttest.Manager, cfg guest.Config) {
		a, b := managers[0], managers[1]
		cfg.Managers = []string{a.Addr(), b.Addr()}
		at, leases := startSidecars(t, cfg, 2), a.Swarm.Leases()
		for _, m := range managers {
			m.SetUnreachable(true)
		}
		time.Sleep(time.Second) // the last thing that a learns is that they are disconnected
		a.SetLagging(true)
		b.SetUnreachable(false)
		time.Sleep(3 * time.Minute)
		a.SetLagging(false)
		time.Sleep(20 * time.Second)
		if now := a.Swarm.Leases(); at(b) != 2 || !slices.Equal(now, leases) {
			t.Errorf("%d sidecars with the leases %v, want 2 with %v", at(b), now, leases)
		}
	})
}

func TestSuccessorsGetTheAddressesOfKilledSidecars(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager, cfg guest.Config) {
		m.Swarm.AddNetwork(model.Network{Name: "net"}, "10.3.0.0/29")
		m.Swarm.AddService(model.ServiceOutline{Name: "shop", Sidecar: true}, "net")
		invite := func(name string) string {
			return m.Invite(types.InviteRequest{Name: name, Networks: []string{"net"}, Services: []string{"shop"}})
		}
		var killed atomic.Bool
		startSidecars(t, guest.Config{Token: invite("old"), Moves: true, Dial: func(ctx context.Context, addr string) (net.Conn, error) {
			if killed.Load() {
				return nil, net.ErrClosed
			}
			conn, err := m.Swarm.Dial(ctx, addr)
			return line{conn, &killed}, err
		}}, 4)
		cfg.Token, cfg.Moves = invite("new"), true
		killed.Store(true)
		_, err := serve(t, guesttest.Join(t, cfg))
		guesttest.WantError(t, err, cerrdefs.ErrResourceExhausted, "network net, half of the subnet")
		time.Sleep(21 * time.Second)
		startSidecars(t, cfg, 4)
		if leases, warnings := m.Swarm.Leases(), m.Warnings(); len(leases) != 4 || len(warnings) > 0 {
			t.Errorf("leases %v and warnings %v, want 4 and none", leases, warnings)
		}
	})
}

func TestManagersTogetherLeaveHalfToTasks(t *testing.T) {
	withSidecars(t, func(t *testing.T, managers []*guesttest.Manager, cfg guest.Config) {
		s := managers[0].Swarm
		s.AddNetwork(model.Network{Name: "net"}, "10.3.0.0/30")
		cfg.Token = managers[0].Invite(types.InviteRequest{Name: "net", Networks: []string{"net"}})
		time.Sleep(time.Second)
		var asking sync.WaitGroup
		for i, m := range managers {
			cfg.Managers = []string{m.Addr()}
			c := guesttest.Join(t, cfg)
			m.BeforeWrite(func() { time.Sleep(time.Duration(i+1) * time.Second) })
			defer m.BeforeWrite(nil)
			asking.Go(func() { _, _ = c.Attach(t.Context(), "net") })
		}
		if asking.Wait(); len(s.Leases()) != 2 {
			t.Errorf("leases %v, want 2", s.Leases())
		}
	})
}
