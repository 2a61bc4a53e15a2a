//go:build linux

package guest_test

import (
	"fmt"
	"net"
	"net/netip"
	"reflect"
	"slices"
	"sync/atomic"
	"testing"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// ownersOf returns the addresses to which a guest's name leads on the network "staging".
func ownersOf(s *guesttest.Swarm, name string) (addrs []netip.Addr) {
	for _, ep := range s.Endpoints("staging") {
		if slices.Contains(ep.TaskAliases, name) {
			addrs = append(addrs, ep.Addr)
		}
	}
	return addrs
}

func TestNetworkTerms(t *testing.T) {
	m := guesttest.Start(t)
	staging := m.Swarm.Network("staging")
	one := m.Join(types.InviteRequest{Name: "one"})
	for _, term := range []string{"", "staging", staging.ID} {
		if snap, err := one.Network(t.Context(), term); err != nil || snap.ID != staging.ID {
			t.Errorf("network %q: %v, %v", term, snap, err)
		}
	}
	_, err := one.Network(t.Context(), "prod")
	guesttest.WantError(t, err, cerrdefs.ErrNotFound, "invitation one is for staging")

	both := m.Join(types.InviteRequest{Name: "both", Networks: []string{"staging", "prod"}})
	_, err = both.Network(t.Context(), "")
	guesttest.WantError(t, err, cerrdefs.ErrInvalidArgument, "--network: staging, prod")
	_, err = both.Network(t.Context(), "id")
	guesttest.WantError(t, err, cerrdefs.ErrInvalidArgument, "ambiguous")
}

func TestServices(t *testing.T) {
	m := guesttest.Start(t)
	id := m.Swarm.Network("staging").ID
	dns := m.Swarm.AddService(model.ServiceOutline{Name: "dns", Ports: []directory.Port{{Protocol: directory.UDP, Target: 53, Published: 5353}}}, "staging")
	c := m.Join(types.InviteRequest{})
	want := []guest.Service{{
		Name: "dns", Aliases: []string{"dns-alias"}, VIP: dns.Networks[id].VIP,
		Ports: []directory.Port{{Protocol: directory.TCP, Target: 8080}, {Protocol: directory.UDP, Target: 53}},
	}}
	if got := c.Services(id); !reflect.DeepEqual(got, want) {
		t.Errorf("services %+v, want %+v", got, want)
	}
	m.Swarm.RemoveService("dns")
	eventually.Within(guesttest.Patience).True(t, "the service is gone", func() bool { return len(c.Services(id)) == 0 })
}

// An invitation has the names of networks, so it outlives "stack rm" and "stack deploy".
func TestNetworkMadeAnew(t *testing.T) {
	m := guesttest.Start(t)
	c := m.Join(types.InviteRequest{})
	e := guesttest.Attach(t, c, "staging")
	m.Swarm.RemoveNetwork("staging")
	guesttest.WantError(t, guesttest.Ended(t, e), cerrdefs.ErrUnavailable, "network staging was removed")
	eventually.Within(guesttest.Patience).True(t, "the network is gone", func() bool { return len(c.Store().Networks()) == 0 })
	_, err := c.Attach(t.Context(), "staging")
	guesttest.WantError(t, err, cerrdefs.ErrNotFound, "covers it when it is created again")

	m.Swarm.AddNetwork(model.Network{Name: "staging"}, "10.9.0.0/24")
	eventually.Within(guesttest.Patience).True(t, "the network is back", func() bool { return len(c.Store().Networks()) == 1 })
	e = guesttest.Attach(t, c, "staging")
	if e.Addr().Masked().String() != "10.9.0.0/24" || e.NetworkID() != m.Swarm.Network("staging").ID {
		t.Errorf("the endpoint has %s on network %s", e.Addr(), e.NetworkID())
	}
}

func TestPacketsBothWays(t *testing.T) {
	for name, udp := range map[string]bool{"udp": true, "tls": false} {
		t.Run(name, func(t *testing.T) {
			m := guesttest.Start(t)
			c := guesttest.Join(t, guest.Config{Token: m.Invite(types.InviteRequest{}), NoUDP: !udp})
			e := guesttest.Attach(t, c, "staging")
			laptop, task := guesttest.GuestHost(t, c, e), m.Swarm.Task("staging", "db", m)
			conn := laptop.Dial(task.Addr())
			eventually.Within(guesttest.Patience).True(t, "packets take "+name, func() bool {
				guesttest.Echo(t, conn)
				listed, _ := m.Guest(t.Context(), c.Status().ID)
				return c.Status().UDP == udp && listed.Link.Path == name
			})
			guesttest.Echo(t, task.Dial(laptop.Addr()))
			if st := c.Status(); st.Stats.TxBytes < 20_000 || st.Stats.RxBytes < 20_000 || (st.Cipher != "TLS") != udp || e.MTU() != wire.MTU {
				t.Errorf("MTU %d, status %+v", e.MTU(), st)
			}
		})
	}
}

func TestPacketForNobodyIsCounted(t *testing.T) {
	m := guesttest.Start(t)
	c := m.Join(types.InviteRequest{})
	from, to := guesttest.Attach(t, c, "staging"), guesttest.Attach(t, c, "staging")
	c.Send([][]byte{guesttest.Datagram(from.Addr().Addr(), to.Addr().Addr(), 100)})
	eventually.Within(guesttest.Patience).True(t, "the drop is counted", func() bool { return c.Status().Stats.Drops["guest_address"] == 1 })
}

func TestLatestSmallPacketsWaitForAManager(t *testing.T) {
	m := guesttest.Start(t)
	c := guesttest.Join(t, guest.Config{Token: m.Invite(types.InviteRequest{}), NoUDP: true})
	from, to := guesttest.Attach(t, c, "staging"), guesttest.Attach(t, c, "staging")
	var arrived atomic.Int64
	to.SetDeliver(func(_ []byte, packets int) { arrived.Add(int64(packets)) })
	m.Stop()
	waitForManager(t, c, "")
	c.Send(slices.Repeat([][]byte{guesttest.Datagram(from.Addr().Addr(), to.Addr().Addr(), 100)}, 70))
	c.Send([][]byte{guesttest.Datagram(from.Addr().Addr(), to.Addr().Addr(), 3000)})
	if n := c.Status().Stats.Drops["guest_disconnected"]; n != 7 {
		t.Errorf("%d packets were dropped, want the 6 oldest and the large one", n)
	}
	m.Resume()
	eventually.Within(guesttest.Patience).True(t, "64 packets have arrived", func() bool { return arrived.Load() == 64 })
}

func TestCloseReleasesTheAddress(t *testing.T) {
	m := guesttest.Start(t)
	c := m.Join(types.InviteRequest{})
	online, offline := guesttest.Attach(t, c, "staging"), guesttest.Attach(t, c, "staging")
	online.Close()
	guesttest.WantError(t, guesttest.Ended(t, online), net.ErrClosed, "")
	eventually.Within(guesttest.Patience).True(t, "one lease is left", func() bool { return len(m.Swarm.Leases()) == 1 })
	m.Stop()
	waitForManager(t, c, "")
	offline.Close()
	m.Resume()
	eventually.Within(guesttest.Patience).True(t, "no lease is left", func() bool { return len(m.Swarm.Leases()) == 0 })
}

func TestEndpointIsLostIfItsNameIsTakenMeanwhile(t *testing.T) {
	m := guesttest.Start(t)
	c := m.Join(types.InviteRequest{})
	named, other := guesttest.Attach(t, c, "staging"), guesttest.Attach(t, c, "staging")
	guesttest.Check(t, named.Announce(t.Context(), "api"))
	m.Stop()
	m.Swarm.AddService(model.ServiceOutline{Name: "api"}, "staging")
	m.Resume()
	guesttest.WantError(t, guesttest.Ended(t, named), cerrdefs.ErrConflict, "the name api belongs to a service")
	guesttest.Check(t, other.Announce(t.Context(), "other"))
	eventually.Within(guesttest.Patience).True(t, "its address is released", func() bool { return len(m.Swarm.Leases()) == 1 })
}

func TestLimitOfEndpoints(t *testing.T) {
	m := guesttest.Start(t)
	c := m.Join(types.InviteRequest{})
	for range wire.MaxEndpoints {
		guesttest.Attach(t, c, "staging")
	}
	_, err := c.Attach(t.Context(), "staging")
	guesttest.WantError(t, err, cerrdefs.ErrResourceExhausted, fmt.Sprint(wire.MaxEndpoints, " addresses"))
}
