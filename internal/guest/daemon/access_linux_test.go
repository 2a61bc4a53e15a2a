package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
	"github.com/ovnd/ovnd/internal/guest/sidecar"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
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
	m.Swarm.TaskOf(m.Swarm.AddService(model.ServiceOutline{Name: "database"}, "staging"), "staging", "db", managers...)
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

// call returns a working connection to the service "shop", from a task at some managers.
func call(t *testing.T, managers ...*guesttest.Manager) net.Conn {
	t.Helper()
	s := managers[0].Swarm
	conn, err := s.Task("staging", "client", managers...).DialContext(t.Context(), "tcp", netip.AddrPortFrom(backendsOf(s)[0].Addr, 80))
	guesttest.Check(t, err)
	guesttest.Echo(t, conn)
	return conn
}

// staysItself opens a connection in each direction. check fails the test unless they work, and the pod is still the
// only guest, with the same leases.
func (p *pod) staysItself(managers ...*guesttest.Manager) (check func()) {
	m := managers[len(managers)-1]
	outgoing, incoming := p.dial(), call(p.t, managers...)
	id, leases := p.Client().Status().ID, m.Swarm.Leases()
	return func() {
		p.t.Helper()
		guesttest.Echo(p.t, outgoing)
		guesttest.Echo(p.t, incoming)
		guests, _ := m.Guests(p.t.Context())
		if now := m.Swarm.Leases(); len(guests) != 1 || p.Client().Status().ID != id || !slices.Equal(now, leases) {
			p.t.Errorf("guests %v with the leases %v, want %s with %v", guests, now, id, leases)
		}
		p.dial()
	}
}

func wantReset(t *testing.T, conn net.Conn) {
	t.Helper()
	guesttest.Check(t, conn.SetDeadline(time.Now().Add(guesttest.Patience)))
	if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("reading has ended with %v, want a reset", err)
	}
}

func TestNewInvitationLosesNoConnection(t *testing.T) {
	m := withShop(guesttest.Start(t))
	p := startPod(t, m, sidecar.Options{})
	check, stop := p.staysItself(m), neverWithoutBackend(t, m.Swarm)
	former := "old"
	for _, name := range []string{"b", "c", "d", "e", "f"} {
		p.file.Store(inviteShop(m, name))
		p.waitInvitation(name)
		guesttest.Check(t, m.RemoveInvitation(t.Context(), former))
		former = name
		check()
	}
	stop()
	m.Stop()
	m.Resume()
	check()
}

func TestNarrowerInvitationEndsWhatItForbids(t *testing.T) {
	a := guesttest.Start(t)
	b := a.Swarm.Manager("b")
	p := startPod(t, withShop(a, b), sidecar.Options{})
	outgoing, incoming := p.dial(), call(t, a, b)
	a.Leave(t.Context()) // so b has not seen who has opened them
	narrow := func(name, allow string) {
		p.file.Store(new(b.Invite(types.InviteRequest{Name: name, Services: []string{"shop"}, Allow: []string{allow}})))
		p.waitInvitation(name)
	}
	narrow("echo", "database:7")
	guesttest.Echo(t, outgoing)
	narrow("web", "database:80")
	wantReset(t, outgoing)
	guesttest.Echo(t, incoming)
	p.waitWarning(types.WarnForward, "invitation web allows only database:80")
	narrow("again", "database:7")
	soon.True(t, "the warning has gone", func() bool { return len(p.sidecarWarnings()) == 0 })
	p.dial()
}

func TestSidecarChangesSwarmsOnceTheOtherWorks(t *testing.T) {
	m, other := withShop(guesttest.Start(t)), guesttest.NewSwarm(t).Manager("a")
	p := startPod(t, m, sidecar.Options{})
	old, outgoing := p.Client(), p.dial()
	p.file.Store(inviteShop(other, "far"))
	p.waitWarning(types.WarnTokenFile, "the forward to db:7")
	other.Swarm.Task("staging", "db", other)
	p.waitWarning(types.WarnTokenFile, "service shop does not exist")
	p.dial().Close()
	if p.Client() != old {
		t.Fatal("it has left the link that works")
	}
	other.Swarm.AddService(model.ServiceOutline{Name: "shop", Sidecar: true, Env: []string{"PORT=80"}}, "staging")
	p.waitInvitation("far")
	if inv, _ := other.Invitation(t.Context(), "far"); inv.Used != 1 {
		t.Errorf("it has joined %d times", inv.Used)
	}
	waitForStates(t, m, types.InstanceDraining)
	guesttest.Echo(t, outgoing)
	outgoing.Close()
	guesttest.Ended(t, old)
	p.dial()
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

	p.file.Store(new(m.Invite(types.InviteRequest{Name: "client"})))
	p.waitWarning(types.WarnTokenFile, "--service shop")
	if p.dial(); p.Client().Status().Invitation != "old" {
		t.Error("it has taken an invitation that is not for its service")
	}
}

func TestSidecarWaitsForItsTokenFile(t *testing.T) {
	m := withShop(guesttest.Start(t))
	p := startPod(t, m, sidecar.Options{})
	guesttest.Check(t, m.RemoveInvitation(t.Context(), "old"))
	p.waitWarning(types.WarnAccessEnded, "the guest watches that file")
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
	check := p.staysItself(a, b)
	a.Leave(t.Context())
	if at := p.Client().Status().Manager; at != b.Addr() {
		t.Errorf("the sidecar is at %s, want %s", at, b.Addr())
	}
	a.Stop()
	check()
}

// Raft takes no new lease for many seconds after its leader was killed.
func TestInstanceOutlivesItsManagerWithoutRaft(t *testing.T) {
	a := guesttest.Start(t)
	b := a.Swarm.Manager("b")
	p := startPod(t, withShop(a, b), sidecar.Options{})
	before := backendsOf(a.Swarm)[0]
	defer p.staysItself(a, b)()
	b.CatchUp()
	a.SetCutOff(true) // it removes no lease
	b.SetCutOff(true)
	a.SetUnreachable(true)
	soon.True(t, "the instance is ready at the other manager", func() bool {
		return p.Client().Status().Manager == b.Addr() && slices.ContainsFunc(backendsOf(a.Swarm), func(ep directory.Endpoint) bool {
			return ep.Addr == before.Addr && ep.ID != before.ID
		})
	})
}

func TestClientsLearnThatAPodIsGone(t *testing.T) {
	m := withShop(guesttest.Start(t))
	startPod(t, m, sidecar.Options{})
	incoming := call(t, m)
	m.SetUnreachable(true)
	wantReset(t, incoming)
	waitForStates(t, m)
}

func TestSidecarWithoutRoomIsNotReady(t *testing.T) {
	m := guesttest.Start(t)
	m.Swarm.RemoveNetwork("staging")
	m.Swarm.AddNetwork(model.Network{Name: "staging", IPRange: netip.MustParsePrefix("10.3.0.0/30")}, "10.3.0.0/24")
	p := startPod(t, withShop(m), sidecar.Options{})
	_, port := application(t)
	second, err := startSidecar(t, guesttest.Join(t, guest.Config{Token: *p.file.Load(), Moves: true}), "shop", port)
	guesttest.Check(t, err)
	(&pod{Backend: second, t: t}).waitWarning(types.WarnNoRoom, "network staging")
	if got := m.Warnings(); len(got) != 1 || !strings.Contains(got[0].String(), "larger --subnet") {
		t.Errorf("the manager's warnings are %v", got)
	}

	// The first pod loses the address of its forward to another guest.
	isReady := func() bool {
		var s types.Status
		p.Describe(&s)
		return p.options.Judge(&s).NotReady == ""
	}
	soon.True(t, "the first pod is ready", isReady)
	second.Close()
	own := m.Swarm.Leases()[0]
	m.PutLease("other", fmt.Sprintf(`{"Guest":%q,"Endpoint":"a"}`, second.Client().Status().ID))
	m.Swarm.RemoveLease(own)
	soon.True(t, "it is not ready, and gets no clients", func() bool { return !isReady() && len(backendsOf(m.Swarm)) == 0 })
	m.Swarm.RemoveLease("other")
	soon.True(t, "it is ready again", isReady)
	p.dial()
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
