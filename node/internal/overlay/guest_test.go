package overlay

import (
	"context"
	"fmt"
	"io"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// A testGuest is the overlay of a real guest, whose manager has the network "staging".
type testGuest struct {
	*testNode
	guest   *Guest
	manager *guesttest.Manager
	conn    *guest.Client
	lost    chan string
}

func startGuest(t *testing.T) *testGuest {
	g := &testGuest{manager: guesttest.Start(t), testNode: newNode(t, "laptop"), lost: make(chan string, 8)}
	g.manager.Swarm.AddService(model.ServiceOutline{Name: "db"}, "staging")
	g.conn = g.manager.Join(types.InviteRequest{Replace: []string{"db"}})
	must(g.conn.Network(t.Context(), "staging"))
	g.o.cfg.PublishAddrs = nil
	g.guest = must(g.o.StartGuest(t.Context(), g.conn, func(id, _ string) { g.lost <- id }))
	g.Membership = g.guest.Membership()
	equal(t, "networks at the start", len(g.store.Networks()), 1)
	t.Cleanup(func() {
		check(t, g.guest.Stop())
		eventually.True(t, "the end", func() bool { return wakeup.Closed(g.Ended()) })
		equal(t, "poller", g.guest.leases.poller, nil)
	})
	return g
}

const sandboxID = "0123456789abcdef"

func (g *testGuest) attach(hostname string, names ...string) (model.Attachment, error) {
	return g.o.Attach(g.t.Context(), AttachRequest{SandboxID: sandboxID, Target: "staging", Names: names, Hostname: hostname})
}

// awaitNames waits until the swarm knows an attachment by these names.
func (g *testGuest) awaitNames(att model.Attachment, want ...string) {
	g.t.Helper()
	eventually.NoError(g.t, fmt.Sprint("the names ", want), func() error {
		var names []string
		for _, ep := range g.manager.Swarm.Endpoints("staging") {
			if ep.Addr == att.Addrs[0].Addr() {
				names = slices.Sorted(slices.Values(ep.TaskAliases))
			}
		}
		if !slices.Equal(names, want) {
			return fmt.Errorf("it has %q", names)
		}
		return nil
	})
}

func TestGuestReachesSwarm(t *testing.T) {
	g := startGuest(t)
	task := g.manager.Swarm.TaskOf(model.ServiceOutline{ID: "api", Name: "api"}, "staging", "api.1", g.manager)
	listed := must(g.o.Networks(t.Context()))[0]
	prints(t, "network and published address", "staging 10.1.0.0/24 127.0.0.1", listed.Name, listed.IPAM.Config[0].Subnet, g.PublishAddr())
	eventually.True(t, "a service without a balancer", func() bool {
		var c types.Counters
		g.guest.AddCounters(&c, noTasks)
		return len(c.Networks) > 0 && len(c.Services) > 0 && len(c.Services[0].Backends) == 1 && c.Services[0].Backends[0].Name == "api.1"
	})

	att := must(g.attach("", "box"))
	id, addr := att.Network.ID, att.Addrs[0].Addr()
	box := g.endpoint(att.Network, directory.Endpoint{Name: "box", Addr: addr})
	echo(t, box.DialContext, task.Addr(), guesttest.EchoPort)
	snap := g.store.Load(id)
	prints(t, "sandbox and snapshot", sandboxID+" guest true 1", att.ContainerID, snap.Endpoints.At(addr).NodeID, snap.Attachable, snap.VNI)
	var st types.Status
	g.guest.AddStatus(&st)
	prints(t, "status", "staging 0 1 2", st.Networks[0].Name, st.Networks[0].VNI, st.Networks[0].LocalEndpoints, len(st.Ports))

	check(t, g.RemoveEndpoint(id, "box"))
	if now := g.store.Load(id); now.Version <= snap.Version || now.Endpoints.At(addr) == snap.Endpoints.At(addr) {
		t.Errorf("version %d after %d, with the endpoint %+v", now.Version, snap.Version, now.Endpoints.At(addr))
	}
	for range 2 {
		check(t, g.o.ReleaseAddress(att.TaskID))
	}
	g.awaitNames(att)
	prints(t, "while the network is used", "[box staging uplink]", g.switchHas())
	g.Release(id)
	prints(t, "afterwards", "[box] 0", g.switchHas(), len(g.lost))
	wantError(t, errorOf(g.Acquire(att.Network)), errNoLease.Error())
	equal(t, "endpoint", g.AddEndpoint(id, directory.Endpoint{Addr: addr}), errNoLease)
}

func TestNamesOfGuestSandbox(t *testing.T) {
	g := startGuest(t)
	wantError(t, errorOf(g.o.Attach(t.Context(), AttachRequest{IP: loopback})), "cannot choose its address")
	wantError(t, errorOf(g.o.Attach(t.Context(), AttachRequest{Target: "prod"})), "prod")
	wantError(t, errorOf(g.attach("", "db")), "network staging: ")
	prints(t, "switch after a refusal", "[]", g.switchHas())
	g.awaitNames(must(g.attach("host", "one")), "host", "one")
	g.awaitNames(must(g.attach("host.example", "two")), "two")

	att := must(g.attach("db", "three")) // a service has that name
	g.awaitNames(att, "three")
	ep := directory.Endpoint{Name: "three", Addr: att.Addrs[0].Addr(), TaskAliases: []string{"db", "new", sandboxID[:12]}}
	check(t, g.AddEndpoint(att.Network.ID, ep))
	g.awaitNames(att, "new", "three")
	equal(t, "local aliases", g.store.Load(att.Network.ID).Endpoints.At(ep.Addr).TaskAliases, ep.TaskAliases[1:])
	wantError(t, g.AddEndpoint(att.Network.ID, directory.Endpoint{Name: "db-alias", Addr: ep.Addr}), "db-alias")
	g.manager.SetUnreachable(true)
	check(t, g.AddEndpoint(att.Network.ID, ep)) // the same names need no manager

	record := must(g.Acquire(att.Network)).Endpoints.At(ep.Addr)
	g.Release(att.Network.ID)
	equal(t, "the record outlives the network's use", g.store.Load(att.Network.ID).Endpoints.At(ep.Addr) == record, false)
}

func TestGuestLosesAddresses(t *testing.T) {
	g := startGuest(t)
	att := must(g.attach("", "box"))
	id, ofSandbox := att.Network.ID, g.manager.Swarm.Leases()
	must(g.Acquire(att.Network))
	check(t, g.LeaseBalancer(t.Context(), id, ""))
	first := g.BalancerOf(id).Addr()
	for _, name := range g.manager.Swarm.Leases() {
		if !slices.Contains(ofSandbox, name) {
			g.manager.Swarm.RemoveLease(name)
		}
	}
	eventually.True(t, "the balancer has a new address", func() bool { b := g.BalancerOf(id); return b != nil && b.Addr() != first })

	g.conn.Close()
	eventually.True(t, "a report", func() bool { return len(g.lost) > 0 })
	equal(t, "lost attachment", <-g.lost, att.TaskID)
	g.awaitLog("trying again when its next sandbox starts")
	if g.AddEndpoint(id, directory.Endpoint{Name: "box", Addr: att.Addrs[0].Addr()}) == nil {
		t.Error("an endpoint has got a lost address")
	}
}

func TestGuestChangesInvitation(t *testing.T) {
	g := startGuest(t)
	next := g.manager.Join(types.InviteRequest{Name: "next", Networks: []string{"prod"}})
	att := must(g.attach(""))
	equal(t, "change of an unused client", g.guest.ChangeClient(next, nil), true)
	equal(t, "change with a lease", g.guest.ChangeClient(g.conn, next), false)
	check(t, g.o.ReleaseAddress(att.TaskID))

	var late *guest.Endpoint
	_, err := g.guest.leases.leaseBy(t.Context(), "staging", func(c *guest.Client, ctx context.Context, id string) (*guest.Endpoint, error) {
		equal(t, "change during a lease", g.guest.ChangeClient(g.conn, next), true)
		late = must(c.Attach(ctx, id))
		return late, nil
	})
	wantError(t, err, "has just changed its invitation")
	guesttest.Ended(t, late)
	eventually.True(t, "only the new network", func() bool { all := g.store.Networks(); return len(all) == 1 && all[0].Name == "prod" })
}

func TestGuestFailsToStart(t *testing.T) {
	o := newNode(t, "laptop").o
	obstruct(t, o.bridgeFile())
	wantError(t, errorOf(o.StartGuest(t.Context(), nil, nil)), "bridge")
	lab.FailCall(t, unix.SYS_EPOLL_CREATE1, 0, unix.EMFILE)
	wantError(t, errorOf(o.StartGuest(t.Context(), nil, nil)), "too many open files")
}

func TestGuestGetsCopiesOfMulticast(t *testing.T) {
	g := startGuest(t)
	att := must(g.attach(""))
	must(g.Acquire(att.Network))
	g.guest.leases.used[att.Network.ID].uplink.sendCopy(att.Addrs[0].Addr(), guesttest.Datagram(ip("10.1.0.99"), ip("239.1.1.1"), 100))
	equal(t, "drops on a network without multicast", g.sw.Stats().Total.Drops[dataplane.DropMulticast.String()], 1)
}

func TestStoppedGuestLeasesNothing(t *testing.T) {
	g := startGuest(t)
	check(t, g.guest.Stop())
	wantError(t, errorOf(g.attach("")), "data plane")
	refuse := func(*guest.Client, context.Context, string) (*guest.Endpoint, error) { return nil, io.EOF }
	equal(t, "the manager's refusal", errorOf(g.guest.leases.leaseBy(t.Context(), "staging", refuse)), io.EOF)
}
