package gateway_test

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"testing"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// The manager limits a guest that sends what it likes, and tells it no other names.
func TestInvitationForOnePort(t *testing.T) {
	m := guesttest.Start(t)
	web := m.Swarm.TaskOf(m.Swarm.AddService(model.ServiceOutline{Name: "shop_web"}, "staging"), "staging", "shop_web.1", m)
	db := m.Swarm.TaskOf(m.Swarm.AddService(model.ServiceOutline{Name: "db"}, "staging"), "staging", "db.1", m)
	web.Forward(greets("web"))
	c := m.Join(types.InviteRequest{Name: "contractor", Networks: []string{"staging"}, Allow: []string{"SHOP_web:7", "shop_web:50-59/udp"}})
	e := guesttest.Attach(t, c, "staging")
	host := guesttest.GuestHost(t, c, e)

	guesttest.Echo(t, host.Dial(web.Addr()))
	wantGreeting(t, host, "udp", netip.AddrPortFrom(web.Addr(), 53), "web")
	guesttest.Echo(t, db.Dial(host.Addr())) // answers pass
	for _, to := range []netip.AddrPort{netip.AddrPortFrom(web.Addr(), 53), netip.AddrPortFrom(db.Addr(), guesttest.EchoPort)} {
		if _, err := host.DialContext(t.Context(), "tcp", to); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("%s: %v, want a refusal", to, err)
		}
		if why := e.Explain(t.Context(), encap.ProtocolTCP, to); !strings.Contains(why, "contractor allows only shop_web:7, shop_web:50-59/udp") {
			t.Errorf("%s: explanation %q", to, why)
		}
	}

	snap, services := c.Store().Load(e.NetworkID()), c.Services(e.NetworkID())
	if snap.Endpoints.At(db.Addr()) != nil || snap.Endpoints.At(web.Addr()) == nil || len(services) != 1 || len(services[0].Ports) != 1 {
		t.Errorf("the guest knows %d endpoints and the services %v", snap.Endpoints.Len(), services)
	}
	for _, name := range []string{"db", "free"} {
		if err := e.Announce(t.Context(), name); !errors.Is(err, guest.ErrUnnamed) {
			t.Errorf("the name %s: %v", name, err)
		}
	}
}

func TestInvalidGrants(t *testing.T) {
	m := guesttest.Start(t)
	m.Swarm.AddService(model.ServiceOutline{Name: "web"}, "staging")
	m.Swarm.AddService(model.ServiceOutline{Name: "far"}, "prod")
	for grant, text := range map[string]string{"web": "web:all", ":80": "SERVICE:PORT", "web:http": "1 to 65535", "far:80": "none of the invitation's networks", "nope:80": "not found"} {
		_, err := m.CreateInvitation(t.Context(), types.InviteRequest{Name: "x", Networks: []string{"staging"}, Allow: []string{grant}})
		if err == nil || !strings.Contains(err.Error(), text) || !cerrdefs.IsInvalidArgument(err) && !cerrdefs.IsNotFound(err) {
			t.Errorf("%s: %v, want %q", grant, err, text)
		}
	}
}

// The guest's next manager has seen no SYN, and has never applied the wider invitation.
func TestNarrowerInvitationWhileTheManagerIsLost(t *testing.T) {
	a := guesttest.Start(t)
	b := a.Swarm.Manager("b")
	task := func(name string) *guesttest.Host {
		return a.Swarm.TaskOf(a.Swarm.AddService(model.ServiceOutline{Name: name}, "staging"), "staging", name+".1", a, b)
	}
	web, db := task("web"), task("db")
	c := guesttest.Join(t, guest.Config{Token: a.Invite(types.InviteRequest{}), Managers: []string{a.Addr()}})
	host := guesttest.GuestHost(t, c, guesttest.Attach(t, c, "staging"))
	allowed, forbidden, incoming := host.Dial(web.Addr()), host.Dial(db.Addr()), db.Dial(host.Addr())
	for _, conn := range []net.Conn{allowed, forbidden, incoming} {
		guesttest.Echo(t, conn)
	}
	a.SetLagging(true) // before the invitation, or the guest would ask this manager
	token := b.Invite(types.InviteRequest{Name: "narrow", Allow: []string{"web:7"}})
	b.CatchUp()
	go func() {
		eventually.Within(guesttest.Patience).Holds(func() bool {
			g, _ := b.Guest(t.Context(), c.Status().ID)
			return g.Invitation == "narrow"
		})
		a.SetUnreachable(true)
	}()
	guesttest.Check(t, c.Renew(t.Context(), token, nil, nil))
	wantReset(t, forbidden)
	guesttest.Echo(t, allowed)
	guesttest.Echo(t, incoming)
}

func TestLimitedGuestsAvoidDockersManagers(t *testing.T) {
	m := guesttest.Start(t)
	m.Swarm.AddService(model.ServiceOutline{Name: "web"}, "staging")
	m.Swarm.Edit(func(o *model.Outline) {
		o.Managers = append(o.Managers, model.ManagerOutline{ID: "docker", Addr: "docker.test:2377", IsDocker: true})
	})
	c := m.Join(types.InviteRequest{Name: "contractor", Networks: []string{"staging"}, Allow: []string{"web:80"}})
	if managers := c.Status().Managers; slices.Contains(managers, "docker.test:2377") {
		t.Errorf("the guest knows the managers %v", managers)
	}
}
