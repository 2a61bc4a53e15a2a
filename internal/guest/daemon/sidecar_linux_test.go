package daemon

import (
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
	"github.com/ovnd/ovnd/internal/guest/sidecar"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

func startSidecar(t *testing.T, c *guest.Client, service string, port uint16) (*Backend, error) {
	return startSidecarWith(t, c, service, port, sidecar.Options{})
}

func startSidecarWith(t *testing.T, c *guest.Client, service string, port uint16, options sidecar.Options) (*Backend, error) {
	b, err := NewBackend(c, "", options, slog.New(slog.DiscardHandler))
	guesttest.Check(t, err)
	t.Cleanup(b.Close)
	return b, b.StartSidecars(t.Context(), map[string]uint16{service: port})
}

// application echoes on a port of localhost.
func application(t *testing.T) (net.Listener, uint16) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	guesttest.Check(t, err)
	t.Cleanup(func() { l.Close() })
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go func() { defer c.Close(); io.Copy(c, c) }()
		}
	}()
	return l, l.Addr().(*net.TCPAddr).AddrPort().Port()
}

func waitForStates(t *testing.T, m *guesttest.Manager, want ...string) {
	t.Helper()
	eventually.Within(guesttest.Patience).True(t, "the instances have their states", func() bool {
		list, _ := m.Instances(t.Context())
		var got []string
		for _, in := range list {
			got = append(got, in.State)
		}
		slices.Sort(got)
		return slices.Equal(got, want)
	})
}

func TestInstancesFollowTheirApplications(t *testing.T) {
	m := guesttest.Start(t)
	m.Swarm.AddService(model.ServiceOutline{Name: "shop", Sidecar: true, Env: []string{"PORT=80"}}, "staging")
	token := m.Invite(types.InviteRequest{Services: []string{"shop"}})
	join := func() *guest.Client { return guesttest.Join(t, guest.Config{Token: token}) }
	_, port := application(t)
	first, err := startSidecar(t, join(), "shop", port)
	guesttest.Check(t, err)
	app, port := application(t)
	_, err = startSidecar(t, join(), "shop", port)
	guesttest.Check(t, err)
	waitForStates(t, m, types.InstanceReady, types.InstanceReady)
	if list, _ := m.Replacements(t.Context()); len(list) > 0 {
		t.Errorf("instances count as replacements: %v", list)
	}

	app.Close()
	waitForStates(t, m, types.InstanceReady, types.InstanceStarting)

	all := m.Swarm.Endpoints("staging")
	ready := all[slices.IndexFunc(all, func(ep directory.Endpoint) bool { return ep.ServiceName == "shop" && !ep.Pending })]
	if ready.Replaces {
		t.Error("an instance displaces the tasks")
	}
	conn, err := m.Swarm.Task("staging", "client", m).DialContext(t.Context(), "tcp", netip.AddrPortFrom(ready.Addr, 80))
	guesttest.Check(t, err)
	guesttest.Echo(t, conn)
	go first.Drain()
	waitForStates(t, m, types.InstanceDraining, types.InstanceStarting)
	guesttest.Echo(t, conn)
	conn.Close()
	waitForStates(t, m, types.InstanceStarting)
}

// Load balancers keep a session with a draining instance, so its datagrams are lost until the instance ends.
func TestDrainEndsWithUDPPort(t *testing.T) {
	m := guesttest.Start(t)
	m.Swarm.AddService(model.ServiceOutline{Name: "shop", Sidecar: true, Ports: []directory.Port{{Protocol: directory.UDP, Target: 80}}}, "staging")
	app, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	guesttest.Check(t, err)
	defer app.Close()
	go func() {
		buf := make([]byte, 1<<16)
		for n, from, err := app.ReadFrom(buf); err == nil; n, from, err = app.ReadFrom(buf) {
			app.WriteTo(buf[:n], from)
		}
	}()
	port := app.LocalAddr().(*net.UDPAddr).AddrPort().Port()
	b, err := startSidecarWith(t, m.Join(types.InviteRequest{Services: []string{"shop"}}), "shop", port, sidecar.Options{DrainTimeout: 2 * guesttest.Patience})
	guesttest.Check(t, err)
	waitForStates(t, m, types.InstanceReady)
	client, instance := m.Swarm.Task("staging", "client", m), netip.AddrPortFrom(backendsOf(m.Swarm)[0].Addr, 80)
	conn, err := client.DialContext(t.Context(), "udp", instance)
	guesttest.Check(t, err)
	defer conn.Close()
	guesttest.Echo(t, conn)

	go b.Drain()
	waitForStates(t, m, types.InstanceDraining)
	for began := time.Now(); time.Since(began) < drainDelay+4*drainPoll; time.Sleep(drainPoll) {
		guesttest.Echo(t, conn)
	}
	app.Close()
	waitForStates(t, m)
}

func TestInstanceWaitsForItsServiceAndResumes(t *testing.T) {
	m := guesttest.Start(t)
	_, port := application(t)
	s, err := startSidecar(t, m.Join(types.InviteRequest{Services: []string{"shop"}}), "shop", port)
	guesttest.Check(t, err)
	if state := s.SidecarStates()[0]; state.Error == "" {
		t.Errorf("without the service: %+v", state)
	}
	m.Swarm.AddService(model.ServiceOutline{Name: "shop", Sidecar: true}, "staging")
	waitForStates(t, m, types.InstanceReady)
	before, _ := m.Instances(t.Context())
	announced := backendsOf(m.Swarm)[0].ID
	m.Disconnect()
	eventually.Within(guesttest.Patience).True(t, "the next connection resumes the instance", func() bool {
		now, _ := m.Instances(t.Context())
		backends := backendsOf(m.Swarm)
		return len(now) == 1 && now[0].ID == before[0].ID && len(backends) == 1 && backends[0].ID != announced
	})
	m.Swarm.Edit(func(o *model.Outline) { o.Services[0].Sidecar = false }) // it gets an ordinary image
	waitForStates(t, m)
	m.Swarm.Edit(func(o *model.Outline) { o.Services[0].Sidecar = true })
	waitForStates(t, m, types.InstanceReady)
}

func TestInstanceNeedsInvitationAndSidecarService(t *testing.T) {
	m := guesttest.Start(t)
	m.Swarm.AddService(model.ServiceOutline{Name: "shop", Sidecar: true}, "staging")
	m.Swarm.AddService(model.ServiceOutline{Name: "far", Sidecar: true}, "prod")
	m.Swarm.AddService(model.ServiceOutline{Name: "db"}, "staging")
	for name, want := range map[string]string{"db": "tasks of its own", "far": "none of the networks", "a b": "not the name"} {
		_, err := m.CreateInvitation(t.Context(), types.InviteRequest{Name: "pods", Networks: []string{"staging"}, Services: []string{name}})
		guesttest.WantError(t, err, cerrdefs.ErrInvalidArgument, want)
	}
	_, err := startSidecar(t, m.Join(types.InviteRequest{Name: "dev", Replace: []string{"shop"}}), "shop", 3000)
	guesttest.WantError(t, err, cerrdefs.ErrPermissionDenied, "--service shop")

	c := m.Join(types.InviteRequest{Name: "pods", Services: []string{"shop", "later"}})
	_, err = c.Replaceable(t.Context(), "shop")
	guesttest.WantError(t, err, cerrdefs.ErrPermissionDenied, "--replace shop")
	_, err = startSidecar(t, c, "shop", 0) // a worker without a port
	guesttest.Check(t, err)
	waitForStates(t, m, types.InstanceReady)
	m.Swarm.AddService(model.ServiceOutline{Name: "later"}, "staging")
	eventually.Within(guesttest.Patience).True(t, "a later service with tasks of its own is refused", func() bool {
		_, err := c.Servable(t.Context(), "later")
		return cerrdefs.IsInvalidArgument(err)
	})
}

// A sidecar that is short of memory refuses its own check. That must not take the instance out of its service.
func TestShortageIsNoFailureOfTheApplication(t *testing.T) {
	m := guesttest.NewSwarm(t).Manager("a") // not parallel: the shortage would refuse the connections of other tests
	m.Swarm.AddService(model.ServiceOutline{Name: "shop", Sidecar: true, Env: []string{"PORT=80"}}, "staging")
	_, port := application(t)
	s, err := startSidecar(t, guesttest.Join(t, guest.Config{Token: m.Invite(types.InviteRequest{Services: []string{"shop"}})}), "shop", port)
	guesttest.Check(t, err)
	waitForStates(t, m, types.InstanceReady)
	before := budget.Refused()["proxy"]
	budget.SetMemoryShort(true)
	defer budget.SetMemoryShort(false)
	eventually.Within(guesttest.Patience).True(t, "a second check is refused", func() bool { return budget.Refused()["proxy"] > before+2 }) // each tries two addresses
	if state := s.SidecarStates()[0]; !state.Ready {
		t.Errorf("the state is %+v", state)
	}
}
