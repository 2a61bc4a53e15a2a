package gateway_test

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// namesOf returns the names of the endpoints that a guest sees, sorted.
func namesOf(c *guest.Client) (names []string) {
	for _, snap := range c.Store().Networks() {
		for _, ep := range snap.Endpoints.All() {
			names = append(names, ep.Name)
		}
	}
	slices.Sort(names)
	return names
}

func TestGuestsSeeOnlyNamesOfTheirNetworks(t *testing.T) {
	m := guesttest.Start(t)
	m.Swarm.AddService(model.ServiceOutline{Name: "vault"}, "prod")
	m.Swarm.Announce("prod", directory.Endpoint{Name: "vault.1"})
	m.Swarm.Announce("staging", directory.Endpoint{Name: "lb-staging", Kind: directory.LoadBalancer})
	m.Swarm.Announce("staging", directory.Endpoint{Name: "web.1"})
	other := m.Join(types.InviteRequest{Name: "both", Networks: []string{"staging", "prod"}})
	guesttest.Attach(t, other, "staging")
	c := m.Join(types.InviteRequest{})
	if got := c.Store().Networks(); len(got) != 1 || len(got[0].ServiceNames) > 0 || !slices.Equal(namesOf(c), []string{"web.1"}) {
		t.Errorf("the guest sees %d networks with %v", len(got), namesOf(c))
	}
	m.Swarm.Announce("prod", directory.Endpoint{Name: "vault.2"})
	m.Swarm.Announce("staging", directory.Endpoint{Name: "web.2"})
	m.Swarm.Withdraw("staging", "web.1")
	eventually.Within(guesttest.Patience).True(t, "the guest sees the new task only", func() bool { return slices.Equal(namesOf(c), []string{"web.2"}) })
}

func TestDirectoryOfSeveralMessages(t *testing.T) {
	m := guesttest.Start(t)
	for i := range 250 {
		m.Swarm.Announce("staging", directory.Endpoint{Name: fmt.Sprint("web.", i)})
	}
	if n := len(namesOf(m.Join(types.InviteRequest{}))); n != 250 {
		t.Errorf("the guest sees %d tasks, want 250", n)
	}
}

func TestBadAttach(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager) {
		staging, prod := m.Swarm.Network("staging").ID, m.Swarm.Network("prod").ID
		both := joinRaw(t, m, types.InviteRequest{Name: "both", Networks: []string{"staging", "prod"}})
		g := joinRaw(t, m, types.InviteRequest{})
		guesttest.WantError(t, g.attach(wire.Attach{Endpoint: "a", Network: prod}), cerrdefs.ErrNotFound, "invitation team does not have it")
		for _, key := range []string{"", "a.b", strings.Repeat("a", 17)} {
			guesttest.WantError(t, g.attach(wire.Attach{Endpoint: key, Network: staging}), cerrdefs.ErrInvalidArgument, "invalid key")
		}
		guesttest.Check(t, both.attach(wire.Attach{Endpoint: "a", Network: staging}))
		guesttest.WantError(t, both.attach(wire.Attach{Endpoint: "a", Network: prod}), cerrdefs.ErrInvalidArgument, "on another network")

		// The key of another guest's endpoint does not lead to its address.
		resume := wire.Attach{Endpoint: "a", Network: staging, Resume: true}
		m.SetCutOff(true)
		guesttest.WantError(t, g.attach(resume), cerrdefs.ErrUnavailable, "no leader")
		m.SetCutOff(false)
		guesttest.WantError(t, g.attach(resume), cerrdefs.ErrNotFound, "was released")
	})
}

func TestNames(t *testing.T) {
	m := guesttest.Start(t)
	m.Swarm.AddService(model.ServiceOutline{Name: "db", Hostname: "primary"}, "prod")
	m.Swarm.AddService(model.ServiceOutline{Name: "pg16", Hostname: "{{.Service.Name}}{{ .Task.Slot }}-a"}, "prod")
	m.Swarm.Announce("staging", directory.Endpoint{Name: "container"})
	carol, dave := m.Join(types.InviteRequest{Name: "carol"}), m.Join(types.InviteRequest{Name: "dave"})
	named, e := guesttest.Attach(t, carol, "staging"), guesttest.Attach(t, dave, "staging")
	guesttest.Check(t, named.Announce(t.Context(), "api"))
	if ep, _ := carol.Store().Load(named.NetworkID()).Lookup(named.Addr().Addr()); ep == nil || !slices.Equal(ep.TaskAliases, []string{"api"}) {
		t.Errorf("the guest sees its own endpoint as %+v", ep)
	}
	for name, want := range map[string]string{
		"tasks.web": "no dots", strings.Repeat("a", 64): "1 to 63",
		"DB": "belongs to a service", "db-alias": "belongs to a service", "primary": "belongs to a service",
		"pg1612-a": "belongs to a service", "container": "in use", "API": "in use",
	} {
		guesttest.WantError(t, e.Announce(t.Context(), name), nil, want)
	}
	guesttest.WantError(t, e.Announce(t.Context(), slices.Repeat([]string{"a"}, 17)...), cerrdefs.ErrInvalidArgument, "16 names")

	m.Swarm.AddService(model.ServiceOutline{Name: "api"}, "prod")
	guesttest.WantError(t, guesttest.Ended(t, named), nil, "a new service has the name api")
	eventually.Within(guesttest.Patience).True(t, "the name is withdrawn", func() bool { return slices.Equal(namesOf(dave), []string{"container"}) })
}

// count counts the packets that arrive at an endpoint.
func count(e *guest.Endpoint) *atomic.Int64 {
	arrived := new(atomic.Int64)
	e.SetDeliver(func(_ []byte, packets int) { arrived.Add(int64(packets)) })
	return arrived
}

func TestPacketsNeedALeasedSourceAndStayOnItsNetwork(t *testing.T) {
	m := guesttest.Start(t)
	c := guesttest.Join(t, guest.Config{Token: m.Invite(types.InviteRequest{}), NoUDP: true}) // TLS keeps the order
	other := guesttest.Join(t, guest.Config{Token: m.Invite(types.InviteRequest{Name: "both", Networks: []string{"staging", "prod"}}), NoUDP: true})
	own := guesttest.Attach(t, c, "staging").Addr().Addr()
	near, far := guesttest.Attach(t, other, "staging"), guesttest.Attach(t, other, "prod")
	atNear, atFar := count(near), count(far)
	c.Send([][]byte{
		guesttest.Datagram(netip.MustParseAddr("10.1.0.200"), near.Addr().Addr(), 100),
		guesttest.Datagram(far.Addr().Addr(), far.Addr().Addr(), 100),
		guesttest.Datagram(own, far.Addr().Addr(), 100),
		guesttest.Datagram(own, near.Addr().Addr(), 100),
	})
	eventually.Within(guesttest.Patience).True(t, "the last packet has arrived", func() bool { return atNear.Load() > 0 })
	link := m.WaitForState(c.Status().ID, types.GuestConnected).Link
	if atNear.Load() != 1 || atFar.Load() != 0 || link.Drops["guest_address"] != 2 || link.TxPackets != 4 {
		t.Errorf("%d packets on its network, %d on the other; the manager has counted %+v", atNear.Load(), atFar.Load(), link)
	}
	c.Close()
	m.WaitForState(c.Status().ID, types.GuestEnded)
	if total := m.Counters().Total; total.Drops["guest_address"] != 2 {
		t.Errorf("the total has lost the guest's drops: %+v", total)
	}
}

func TestBandwidth(t *testing.T) {
	for _, direction := range []string{"upload", "download"} {
		t.Run(direction, func(t *testing.T) {
			m := guesttest.Start(t)
			limited := guesttest.Join(t, guest.Config{Token: m.Invite(types.InviteRequest{Name: "slow", Bandwidth: 10_000}), NoUDP: true})
			sender, receiver := limited, guesttest.Join(t, guest.Config{Token: m.Invite(types.InviteRequest{}), NoUDP: true})
			if direction == "download" {
				sender, receiver = receiver, sender
			}
			from, to := guesttest.Attach(t, sender, "staging"), guesttest.Attach(t, receiver, "staging")
			arrived := count(to)
			eventually.Within(guesttest.Patience).True(t, "some packets pass, and others are dropped", func() bool {
				sender.Send(slices.Repeat([][]byte{guesttest.Datagram(from.Addr().Addr(), to.Addr().Addr(), 1400)}, 20))
				return arrived.Load() > 0 && m.Counters().Total.Drops["guest_bandwidth"] > 0
			})
		})
	}
}

func TestBandwidthOutlivesAConnection(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager) {
		g, network := joinRaw(t, m, types.InviteRequest{Bandwidth: 10_000}), m.Swarm.Network("staging").ID
		nobody := m.Swarm.Announce("staging", directory.Endpoint{Name: "nobody"}).Addr()
		for range 2 { // each round sends most of the burst
			answer, err := g.request(wire.Message{Attach: &wire.Attach{Endpoint: "a", Network: network}})
			guesttest.Check(t, err)
			g.link.Send(slices.Repeat([][]byte{guesttest.Datagram(answer.Attached.Addr.Addr(), nobody, 1000)}, 100))
			synctest.Wait()
			guesttest.Check(t, g.connect(m, wire.Hello{Endpoints: []string{"a"}}))
		}
		if total := m.Counters().Total; total.Drops["guest_bandwidth"] == 0 {
			t.Errorf("a new connection has had a new burst: %+v", total)
		}
	})
}

func TestLimitsOfAddresses(t *testing.T) {
	for name, c := range map[string]struct {
		subnet  string
		ipRange netip.Prefix
		limit   int
		text    string
	}{
		"guest":    {subnet: "10.3.0.0/16", limit: 64, text: "a guest can have at most 64 addresses"},
		"subnet":   {subnet: "10.3.0.0/29", limit: 4, text: "the rest is for tasks"},
		"ip-range": {subnet: "10.3.0.0/24", ipRange: netip.MustParsePrefix("10.3.0.0/29"), limit: 4, text: "the rest is for tasks"},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, m *guesttest.Manager) {
				m.Swarm.AddNetwork(model.Network{Name: "net", IPRange: c.ipRange}, c.subnet)
				g, id := joinRaw(t, m, types.InviteRequest{Networks: []string{"net"}}), m.Swarm.Network("net").ID
				for i := range c.limit {
					guesttest.Check(t, g.attach(wire.Attach{Endpoint: fmt.Sprint(i), Network: id}))
				}
				guesttest.WantError(t, g.attach(wire.Attach{Endpoint: "last", Network: id}), cerrdefs.ErrPermissionDenied, c.text)
				g.request(wire.Message{Detach: &wire.Detach{Endpoint: "0"}})
				guesttest.Check(t, g.attach(wire.Attach{Endpoint: "last", Network: id}))
			})
		})
	}
}
