package gateway_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"syscall"
	"testing"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
)

// greets returns a dial whose server answers a client's first byte with name. Port 81 is closed.
func greets(name string) func(context.Context, string, uint16) (net.Conn, error) {
	return func(_ context.Context, _ string, port uint16) (net.Conn, error) {
		if name == "mine" && port == 81 {
			return nil, syscall.ECONNREFUSED
		}
		near, far := net.Pipe()
		go func() {
			defer far.Close()
			for _, err := far.Read(make([]byte, 1)); err == nil; _, err = far.Read(make([]byte, 1)) {
				io.WriteString(far, name)
			}
		}()
		return near, nil
	}
}

func wantGreeting(t *testing.T, client *guesttest.Host, network string, to netip.AddrPort, want string) {
	t.Helper()
	c, err := client.DialContext(t.Context(), network, to)
	guesttest.Check(t, err)
	defer c.Close()
	got := make([]byte, len(want))
	c.Write([]byte{0})
	if _, err := io.ReadFull(c, got); err != nil || string(got) != want {
		t.Errorf("port %d/%s answers %q, %v; want %q", to.Port(), network, got, err, want)
	}
}

func TestOtherPortsStayWithTheTasks(t *testing.T) {
	m := guesttest.Start(t)
	web := m.Swarm.AddService(model.ServiceOutline{Name: "web"}, "staging", "prod")
	c := m.Join(types.InviteRequest{Replace: []string{"web"}})
	e := guesttest.Attach(t, c, "staging")
	guesttest.GuestHost(t, c, e).Forward(greets("mine"))
	m.Swarm.TaskOf(web, "prod", "web.1", m).Forward(greets("task"))
	r, err := e.ReplacePorts(t.Context(), "web", wire.Ports{TCP: []uint16{80, 81}, UDP: []uint16{}})
	guesttest.Check(t, err)
	client, proxy := m.Swarm.Task("prod", "client", m), proxiesOn(m.Swarm, "prod")[0].Addr

	wantGreeting(t, client, "tcp", netip.AddrPortFrom(proxy, 80), "mine")
	wantGreeting(t, client, "tcp", netip.AddrPortFrom(proxy, 81), "task")
	wantGreeting(t, client, "tcp", netip.AddrPortFrom(proxy, 9090), "task")
	wantGreeting(t, client, "udp", netip.AddrPortFrom(proxy, 53), "task")
	r.SetPorts(t.Context(), wire.Ports{UDP: []uint16{54}})
	wantGreeting(t, client, "tcp", netip.AddrPortFrom(proxy, 9090), "mine")
	wantGreeting(t, client, "udp", netip.AddrPortFrom(proxy, 54), "mine")
}

func TestOneOfTwelveReplacedTasksListens(t *testing.T) {
	m := guesttest.Start(t)
	web := m.Swarm.AddService(model.ServiceOutline{Name: "web"}, "staging")
	c := m.Join(types.InviteRequest{Replace: []string{"web"}})
	e := guesttest.Attach(t, c, "staging")
	guesttest.GuestHost(t, c, e).Forward(greets("mine"))
	const tasks = 12
	for slot := 1; slot < tasks; slot++ {
		m.Swarm.TaskOf(web, "staging", fmt.Sprint("web.", slot), m)
	}
	m.Swarm.TaskOf(web, "staging", "web.12", m).Forward(greets("task"))
	_, err := e.ReplacePorts(t.Context(), "web", wire.Ports{TCP: []uint16{80}, UDP: []uint16{}})
	guesttest.Check(t, err)
	client, proxy := m.Swarm.Task("staging", "client", m), proxiesOn(m.Swarm, "staging")[0].Addr
	for range tasks { // each connection begins at the next task
		wantGreeting(t, client, "tcp", netip.AddrPortFrom(proxy, 9090), "task")
	}
}

func TestReplaceByAlias(t *testing.T) {
	m := guesttest.Start(t)
	for _, name := range []string{"shop_api", "shop_db", "blog_db", "shop_web", "web", "shop_cache"} {
		m.Swarm.AddService(model.ServiceOutline{Name: name}, "staging")
	}
	m.Swarm.AddService(model.ServiceOutline{Name: "other_api"}, "prod")
	m.Swarm.Edit(func(o *model.Outline) {
		for _, s := range o.Services {
			for id, on := range s.Networks {
				on.Aliases = strings.Split(s.Name, "_")[1:]
				s.Networks[id] = on
			}
		}
	})
	c := m.Join(types.InviteRequest{Replace: []string{"api", "shop_db", "shop_web"}})
	if got, err := c.Replaceable(t.Context(), "API"); err != nil || got.Service != "shop_api" {
		t.Errorf("the guest's api is %+v, %v", got, err)
	}
	_, err := c.Replaceable(t.Context(), "db")
	guesttest.WantError(t, err, cerrdefs.ErrInvalidArgument, "blog_db, shop_db")
	for _, other := range []string{"web", "cache"} {
		_, err = c.Replaceable(t.Context(), other)
		guesttest.WantError(t, err, cerrdefs.ErrPermissionDenied, "lets its guests replace only")
	}
	if got, _, err := m.Replaceable(t.Context(), "cache"); err != nil || got.Service != "shop_cache" {
		t.Errorf("the manager's cache is %+v, %v", got, err)
	}
	_, _, err = m.Replaceable(t.Context(), "api")
	guesttest.WantError(t, err, cerrdefs.ErrInvalidArgument, "other_api, shop_api")
}

func TestWarningOfClientsThatUseTasksAddresses(t *testing.T) {
	m := guesttest.Start(t)
	m.Swarm.AddService(model.ServiceOutline{Name: "rr"}, "staging")
	m.Swarm.Edit(func(o *model.Outline) {
		for id := range o.Services[0].Networks {
			o.Services[0].Networks[id] = model.ServiceNetwork{}
		}
	})
	m.Swarm.AddService(model.ServiceOutline{Name: "routed", Labels: map[string]string{"traefik.enable": "true"}}, "staging")
	m.Swarm.AddService(model.ServiceOutline{Name: "vip", Labels: map[string]string{"traefik.enable": "true", "traefik.swarm.lbswarm": "true"}}, "staging")
	for service, want := range map[string]string{"rr": "dnsrr", "routed": "traefik.swarm.lbswarm=true", "vip": ""} {
		r, err := m.Replace(t.Context(), service, dialEcho)
		guesttest.Check(t, err)
		got := ""
		if len(r.Notices()) > 0 {
			got = <-r.Notices()
		}
		if !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("service %s: %q, want %q", service, got, want)
		}
	}
}
