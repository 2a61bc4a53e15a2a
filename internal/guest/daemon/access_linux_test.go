package daemon

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/sidecar"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/util/backoff"
)

var soon = eventually.Within(guesttest.Patience)

// A pod is the sidecar of the service "shop", with a token file and a forward to "db".
type pod struct {
	*Backend
	t       *testing.T
	file    atomic.Pointer[string] // "": half written
	forward string
}

// withShop gives a swarm the service of a pod, and the task that it forwards to.
func withShop(managers ...*guesttest.Manager) *guesttest.Manager {
	m := managers[0]
	m.Swarm.AddService(model.ServiceOutline{Name: "shop", Sidecar: true, Env: []string{"PORT=80"}}, "staging")
	m.Swarm.Task("staging", "db", managers...)
	return m
}

func inviteShop(m *guesttest.Manager, name string) *string {
	return new(m.Invite(types.InviteRequest{Name: name, Services: []string{"shop"}}))
}

func startPod(t *testing.T, m *guesttest.Manager, options sidecar.Options) *pod {
	p := &pod{t: t}
	p.file.Store(inviteShop(m, "old"))
	options.IsSidecar, options.TokenFile = true, &sidecar.TokenFile{Path: "token", Read: func() (sidecar.Invitation, bool) {
		token := *p.file.Load()
		return sidecar.Invitation{Token: token}, token != ""
	}}
	client := guesttest.Join(t, guest.Config{Token: *p.file.Load(), Managers: []string{m.Addr()}, Moves: true})
	var err error
	p.Backend, err = NewBackend(client, "", options, slog.New(slog.DiscardHandler))
	guesttest.Check(t, err)
	_, port := application(t)
	guesttest.Check(t, p.StartSidecars(t.Context(), map[string]uint16{"shop": port}))
	answer, session, err := p.OpenForward(t.Context(), types.ForwardRequest{Listen: "127.0.0.1:0", Target: "db:7", AllUsers: true})
	guesttest.Check(t, err)
	p.forward = answer.Listen
	var following sync.WaitGroup
	following.Go(func() { guesttest.Check(t, p.Follow(t.Context(), func() bool { return true })) })
	t.Cleanup(func() {
		following.Wait()
		session.Close()
		p.Close()
		_ = p.Client().Close()
	})
	waitForStates(t, m, types.InstanceReady)
	return p
}

// dial returns a working connection through the forward.
func (p *pod) dial() net.Conn {
	p.t.Helper()
	conn, err := net.Dial("tcp", p.forward)
	guesttest.Check(p.t, err)
	p.t.Cleanup(func() { conn.Close() })
	guesttest.Echo(p.t, conn)
	return conn
}

func (p *pod) waitInvitation(name string) {
	p.t.Helper()
	soon.True(p.t, "it serves with the invitation "+name, func() bool {
		return p.Client().Status().Invitation == name && p.link().sidecars.States()[0].Ready
	})
}

func (p *pod) waitWarning(code, text string) {
	p.t.Helper()
	soon.True(p.t, "it has the warning "+code, func() bool {
		return slices.ContainsFunc(p.warnings(p.Client().Status()), func(w types.Warning) bool {
			return w.Code == code && strings.Contains(w.String(), text)
		})
	})
}

func backendsOf(s *guesttest.Swarm) []directory.Endpoint {
	return slices.DeleteFunc(s.Endpoints("staging"), func(ep directory.Endpoint) bool {
		return ep.ServiceName != "shop" || ep.Pending || ep.Disabled
	})
}

// neverWithoutBackend fails the test if the service has no backend at some moment before the call of stop.
func neverWithoutBackend(t *testing.T, s *guesttest.Swarm) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var watching sync.WaitGroup
	watching.Go(func() {
		for backoff.Sleep(ctx, time.Millisecond) {
			if len(backendsOf(s)) == 0 {
				t.Error("the service has no backend")
				return
			}
		}
	})
	return func() { cancel(); watching.Wait() }
}

func TestNewInvitationLosesNoConnection(t *testing.T) {
	m := withShop(guesttest.Start(t))
	p := startPod(t, m, sidecar.Options{})
	old, outgoing := p.Client(), p.dial()
	incoming, err := m.Swarm.Task("staging", "client", m).DialContext(t.Context(), "tcp", netip.AddrPortFrom(backendsOf(m.Swarm)[0].Addr, 80))
	guesttest.Check(t, err)
	defer neverWithoutBackend(t, m.Swarm)()

	p.file.Store(inviteShop(m, "new"))
	waitForStates(t, m, types.InstanceDraining, types.InstanceReady)
	p.waitInvitation("new")
	later := p.dial()
	for _, conn := range []net.Conn{incoming, outgoing} {
		guesttest.Echo(t, conn)
		conn.Close()
	}
	soon.True(t, "the old guest has left", func() bool { return old.Err() != nil })
	waitForStates(t, m, types.InstanceReady)
	guesttest.Echo(t, later)
}

func TestBadTokenFileChangesNothing(t *testing.T) {
	m := withShop(guesttest.Start(t))
	p := startPod(t, m, sidecar.Options{})
	old, removed := p.Client(), inviteShop(m, "removed")
	guesttest.Check(t, m.RemoveInvitation(t.Context(), "removed"))
	defer neverWithoutBackend(t, m.Swarm)()
	p.file.Store(removed)
	p.waitWarning(types.WarnTokenFile, "keeps its old one")
	p.file.Store(new(""))
	soon.True(t, "the warning has gone", func() bool { return p.refusal.Load() == nil })
	if p.dial(); p.Client() != old {
		t.Error("it has changed over")
	}

	// The old instance also stays if the new invitation admits the guest, but not to the service.
	p.file.Store(new(m.Invite(types.InviteRequest{Name: "client"})))
	soon.True(t, "the status says that", func() bool { return strings.Contains(p.SidecarStates()[0].Warning, "only the former invitation") })
	time.Sleep(2 * drainDelay) // it would drain by then
}

func TestSidecarWaitsForItsTokenFile(t *testing.T) {
	m := withShop(guesttest.Start(t))
	p := startPod(t, m, sidecar.Options{})
	guesttest.Check(t, m.RemoveInvitation(t.Context(), "old"))
	p.waitWarning(types.WarnAccessEnded, "the guest waits for that")
	p.file.Store(inviteShop(m, "new"))
	p.waitInvitation("new")
	p.dial()

	m.Stop()
	p.file.Store(inviteShop(withShop(guesttest.NewSwarm(t).Manager("a")), "of-another-swarm"))
	p.waitInvitation("of-another-swarm")
	p.dial()
}

func TestInstanceMovesBeforeItsManagerStops(t *testing.T) {
	a := guesttest.Start(t)
	b := a.Swarm.Manager("b")
	p := startPod(t, withShop(a, b), sidecar.Options{})
	defer neverWithoutBackend(t, a.Swarm)()
	a.Leave(t.Context())
	if at := p.Client().Status().Manager; at != b.Addr() {
		t.Errorf("the sidecar is at %s, want %s", at, b.Addr())
	}
	a.Stop()
	p.dial()
}

// Raft takes no new lease for many seconds after its leader was killed.
func TestInstanceOutlivesItsManagerWithoutRaft(t *testing.T) {
	a := guesttest.Start(t)
	b := a.Swarm.Manager("b")
	p := startPod(t, withShop(a, b), sidecar.Options{})
	before := backendsOf(a.Swarm)[0]
	a.SetCutOff(true) // it removes no lease
	b.SetCutOff(true)
	a.SetUnreachable(true)
	soon.True(t, "the instance is ready at the other manager", func() bool {
		return p.Client().Status().Manager == b.Addr() && slices.ContainsFunc(backendsOf(a.Swarm), func(ep directory.Endpoint) bool {
			return ep.Addr == before.Addr && ep.ID != before.ID
		})
	})
}

func TestStopDelayKeepsIdleInstance(t *testing.T) {
	const delay = drainDelay + time.Second
	m := withShop(guesttest.Start(t))
	p := startPod(t, m, sidecar.Options{StopDelay: delay, DrainTimeout: -1})
	began := time.Now()
	if p.Drain(); time.Since(began) < delay {
		t.Errorf("it has waited for %v, want %v", time.Since(began), delay)
	}
}
