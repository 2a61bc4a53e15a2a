package gateway_test

import (
	"context"
	"fmt"
	"net"
	"reflect"
	"slices"
	"testing"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// proxiesOn returns the endpoints that replace a service on a network.
func proxiesOn(s *guesttest.Swarm, network string) []directory.Endpoint {
	return slices.DeleteFunc(s.Endpoints(network), func(ep directory.Endpoint) bool { return !ep.Replaces })
}

func waitForReplacements(t *testing.T, m *guesttest.Manager, n int) (list []types.Replacement) {
	t.Helper()
	eventually.Within(guesttest.Patience).True(t, fmt.Sprint(n, " replacements are listed"), func() bool {
		list, _ = m.Replacements(t.Context())
		return len(list) == n
	})
	return list
}

func TestGuestServesClientsOfAllNetworks(t *testing.T) {
	m := guesttest.Start(t)
	m.Swarm.AddNetwork(model.Network{Name: "ingress", Ingress: true}, "10.0.0.0/24")
	published := []directory.Port{{Target: guesttest.EchoPort, Published: 80}}
	web := m.Swarm.AddService(model.ServiceOutline{Name: "web", Ports: published}, "staging", "prod", "ingress")
	c := m.Join(types.InviteRequest{Replace: []string{"web"}})
	e := guesttest.Attach(t, c, "staging")
	guesttest.GuestHost(t, c, e)
	_, err := e.ReplacePorts(t.Context(), "web", wire.Ports{})
	guesttest.Check(t, err)
	for _, network := range []string{"staging", "prod", "ingress"} {
		proxies := proxiesOn(m.Swarm, network)
		if len(proxies) != 1 || proxies[0].VIP != web.Networks[m.Swarm.Network(network).ID].VIP || (len(proxies[0].Ports) > 0) != (network == "ingress") {
			t.Fatalf("network %s has the proxies %+v", network, proxies)
		}
		guesttest.Echo(t, m.Swarm.Task(network, "client", m).Dial(proxies[0].Addr))
	}
	if got := waitForReplacements(t, m, 1)[0]; got.Service != "web" || got.GuestID != c.Status().ID {
		t.Errorf("listed as %+v", got)
	}

	guesttest.Check(t, m.RemoveInvitation(t.Context(), "team"))
	waitForReplacements(t, m, 0)
	if proxies := proxiesOn(m.Swarm, "prod"); len(proxies) > 0 {
		t.Errorf("the guest's access has ended, and %+v stay", proxies)
	}
}

func TestRefusedReplacements(t *testing.T) {
	a := guesttest.Start(t)
	b := a.Swarm.Manager("b")
	a.Swarm.AddService(model.ServiceOutline{Name: "web"}, "staging")
	a.Swarm.AddService(model.ServiceOutline{Name: "db", Env: []string{"PASSWORD=1"}}, "staging")
	c := a.Join(types.InviteRequest{Networks: []string{"staging", "prod"}, Replace: []string{"web"}})
	e := guesttest.Attach(t, c, "staging")
	for _, service := range []string{"db", "absent"} {
		_, err := c.Replaceable(t.Context(), service)
		guesttest.WantError(t, err, cerrdefs.ErrPermissionDenied, "lets its guests replace only web")
		_, err = e.ReplacePorts(t.Context(), service, wire.Ports{})
		guesttest.WantError(t, err, cerrdefs.ErrPermissionDenied, "lets its guests replace only web")
	}
	_, err := guesttest.Attach(t, c, "prod").ReplacePorts(t.Context(), "web", wire.Ports{})
	guesttest.WantError(t, err, cerrdefs.ErrInvalidArgument, "has to be on one of its networks: staging")

	_, err = b.Replace(t.Context(), "web", dialEcho)
	guesttest.Check(t, err)
	_, err = e.ReplacePorts(t.Context(), "web", wire.Ports{})
	guesttest.WantError(t, err, cerrdefs.ErrConflict, "has been replaced by b")
}

func dialEcho(context.Context, string, uint16) (net.Conn, error) {
	near, far := net.Pipe()
	go guesttest.ServeEcho(far)
	return near, nil
}

func TestManagersOwnProgram(t *testing.T) {
	m := guesttest.Start(t)
	m.Swarm.AddService(model.ServiceOutline{Name: "web", Env: []string{"A=1"}}, "staging")
	m.Swarm.AddService(model.ServiceOutline{Name: "alone"})
	_, err := m.Replace(t.Context(), "absent", dialEcho)
	guesttest.WantError(t, err, cerrdefs.ErrNotFound, "service absent not found")
	_, err = m.Replace(t.Context(), "alone", dialEcho)
	guesttest.WantError(t, err, cerrdefs.ErrInvalidArgument, "is on no network")
	target, ports, err := m.Replaceable(t.Context(), "web")
	if got := fmt.Sprint(target.Networks, target.Env, ports, err); got != "[staging] [A=1] [8080/tcp] <nil>" {
		t.Errorf("the service is described as %s", got)
	}

	r, err := m.Replace(t.Context(), "web", dialEcho)
	guesttest.Check(t, err)
	guesttest.Echo(t, m.Swarm.Task("staging", "client", m).Dial(proxiesOn(m.Swarm, "staging")[0].Addr))
	r.Close()
	if proxies, leases := proxiesOn(m.Swarm, "staging"), m.Swarm.Leases(); len(proxies)+len(leases) > 0 {
		t.Errorf("Close has left %v and %v", proxies, leases)
	}
	eventually.Within(guesttest.Patience).True(t, "both events are there", func() bool { return fmt.Sprint(events(m)) == "[service:replace service:restore]" })
}

func TestEndsOfAReplacement(t *testing.T) {
	for want, end := range map[string]func(*guesttest.Manager){
		"web was removed": func(m *guesttest.Manager) { m.Swarm.RemoveService("web") },
		"have changed": func(m *guesttest.Manager) {
			m.Swarm.Edit(func(o *model.Outline) { o.Services[0].Ports = []directory.Port{{Target: 80}} })
		},
		"back to its tasks":     func(m *guesttest.Manager) { m.Swarm.RemoveLease(m.Swarm.Leases()[0]) },
		"manager a is stopping": (*guesttest.Manager).Stop,
	} {
		t.Run(want, func(t *testing.T) {
			m := guesttest.Start(t)
			m.Swarm.AddService(model.ServiceOutline{Name: "web"}, "staging")
			r, err := m.Replace(t.Context(), "web", dialEcho)
			guesttest.Check(t, err)
			end(m)
			guesttest.WantError(t, guesttest.Ended(t, r), nil, want)
			if proxies := proxiesOn(m.Swarm, "staging"); len(proxies) > 0 {
				t.Errorf("%+v stay", proxies)
			}
		})
	}
}

func TestServices(t *testing.T) {
	m := guesttest.Start(t)
	web := m.Swarm.AddService(model.ServiceOutline{Name: "web"}, "staging", "prod")
	m.Swarm.Announce("staging", directory.Endpoint{Name: "web.1", ServiceID: web.ID, ServiceName: "web"})
	m.Join(types.InviteRequest{}) // so the manager is on the network
	want := []types.ReachableService{{
		Name: "web", Network: "staging", Aliases: []string{"web-alias"}, VIP: web.Networks[m.Swarm.Network("staging").ID].VIP,
		Ports: []string{"8080/tcp"}, Tasks: 1,
	}}
	if got, err := m.Services([]string{"staging"}); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("%+v, %v; want %+v", got, err, want)
	}
	if all, _ := m.Services(nil); len(all) != 2 {
		t.Errorf("on all networks: %+v", all)
	}
	_, err := m.Services([]string{"absent"})
	guesttest.WantError(t, err, cerrdefs.ErrNotFound, "network absent not found")
}

// The request waits behind a slow one, and then finds its endpoint on the old network of that name. The
// session may also see the network's end first, so the test takes several rounds.
func TestReplaceWhileTheNetworkIsMadeAnew(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager) {
		m.Swarm.AddService(model.ServiceOutline{Name: "web"}, "staging")
		g := joinRaw(t, m, types.InviteRequest{Replace: []string{"web"}})
		for range 20 {
			old := m.Swarm.Network("staging").ID
			guesttest.Check(t, g.attach(wire.Attach{Endpoint: "a", Network: old}))
			m.BeforeWrite(func() {
				m.BeforeWrite(nil)
				m.Swarm.RemoveService("web")
				m.Swarm.RemoveNetwork("staging")
				m.Swarm.AddNetwork(model.Network{Name: "staging"}, "10.1.0.0/24")
				m.Swarm.AddService(model.ServiceOutline{Name: "web"}, "staging")
				time.Sleep(time.Millisecond) // until the gateway knows
			})
			g.link.Write(&wire.Message{Attach: &wire.Attach{Endpoint: "slow", Network: old}})
			_, err := g.request(wire.Message{Replace: &wire.Replace{Service: "web", Endpoint: "a"}})
			guesttest.WantError(t, err, cerrdefs.ErrInvalidArgument, "has to be on one of its networks")
			time.Sleep(time.Second)
		}
	})
}
