package overlay

import (
	"errors"
	"testing"

	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/internal/guest/guesttest"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

func TestNetworkLastsUntilLastRelease(t *testing.T) {
	n := newNode(t, "a").start().balance(2, plainNet)
	prints(t, "unused", "[]", n.switchHas())
	must(n.Acquire(plainNet))
	prints(t, "used", "[lb-plain plain]", n.switchHas())
	check(t, n.Restore(model.Attachment{Network: plainNet}, "box"))
	n.Release(plainNet.ID)
	prints(t, "still used", "[lb-plain plain]", n.switchHas())
	for range 2 {
		n.ReleaseFor(plainNet.ID, "box")
		prints(t, "released", "[] <nil>", n.switchHas(), n.store.Load(plainNet.ID))
	}
	n.web(plainNet, 11)
	prints(t, "used again", "[lb-plain plain web.11]", n.switchHas())
	check(t, n.RemoveEndpoint(plainNet.ID, "web.11"))
	n.awaitEndpoint(plainNet, on(plainNet, 11), false)
}

func TestBalancerFollowsItsAddress(t *testing.T) {
	n := newNode(t, "a").start()
	client := n.client(plainNet, 10)
	n.web(plainNet, 11)
	n.balance(2, plainNet)
	c := echo(t, client.DialContext, on(plainNet, vipHost), 80)
	n.balance(2, plainNet)
	guesttest.Echo(t, c)
	n.balance(3, plainNet)
	wantReset(t, c)
	n.awaitEndpoint(plainNet, on(plainNet, 2), false)
	n.awaitEndpoint(plainNet, on(plainNet, 3), true)
	equal(t, "balancer without an address", n.balance(0).BalancerOf(plainNet.ID), nil)
	equal(t, "balancer at the last address", n.balance(3, plainNet).BalancerOf(plainNet.ID).Addr(), on(plainNet, 3))
	equal(t, "failures in the log", n.logged.count("of a load balancer")+n.logged.count("stop a load balancer"), 0)
	equal(t, "balancer at a task's address", n.balance(11, plainNet).BalancerOf(plainNet.ID), nil)
	n.awaitLog("load balancer")
}

func TestIngressNetworkOutlivesRestart(t *testing.T) {
	n := newNode(t, "a").start().balance(2, ingressNet).balance(2, ingressNet)
	before := n.status().Ports[1]
	n.stop()
	equal(t, "endpoint after a restart", n.start().status().Ports[1].EndpointID, before.EndpointID)
	prints(t, "without the network", "[]", n.balance(2, ingressNet).balance(0).switchHas())

	must(n.balance(2, ingressNet).Acquire(ingressNet))
	prints(t, "while a task uses it", "[ingress]", n.balance(0).balance(0).switchHas())
	n.balance(2, ingressNet).stop()
	check(t, n.o.ForgetSwarm())
	prints(t, "in another swarm", "[]", n.start().switchHas())

	invalid := ingressNet
	invalid.Options = map[string]string{directory.OptionMTU: "big"}
	n.balance(2, invalid).awaitLog(`cannot serve published ports" error="join network ingress`)
}

func TestRestoreOnLocalNetwork(t *testing.T) {
	n := newNode(t, "a").start()
	id := must(n.local.Create(network.CreateRequest{Name: "own", Options: map[string]string{optionMTU: "1400"}}))
	att := must(n.local.Acquire(id, "box"))
	n.ReleaseFor(id, "box")
	wantError(t, n.AddEndpoint(id, directory.Endpoint{}), "has no network")

	check(t, n.Restore(att, "box"))
	prints(t, "restored", "[own] 1400", n.switchHas(), n.store.Load(id).MTU)
	wantError(t, errorOf(n.local.Acquire(id, "other", att.Addrs[0].Addr())), "already in use")
	check(t, n.AddEndpoint(id, directory.Endpoint{ID: "e", SandboxID: "box"}))
	check(t, n.RemoveEndpoint(id, "e"))
	prints(t, "endpoints and version", "0 3", n.store.Load(id).Endpoints.Len(), n.store.Load(id).Version)
	n.ReleaseFor(id, "box")
	eventually.True(t, "the switch forgets the network", func() bool { return len(n.switchHas()) == 0 })

	check(t, n.local.Remove(id))
	n.ReleaseFor(id, "box")
	wantError(t, n.Restore(att, "box"), "was removed")
	wantError(t, n.local.Remove(id), "not found")
	wantError(t, errorOf(n.local.Acquire(id, "box")), "not found")
}

func TestOnlyReplacementsLeaseAddresses(t *testing.T) {
	n := newNode(t, "a")
	equal(t, "network", must(n.o.Networks(t.Context()))[0].Name, "plain")
	for want, req := range map[string]AttachRequest{
		"attached plain[]":         {Target: "plain"},
		"attached plain[10.0.1.7]": {Target: "plain", IP: ip("10.0.1.7"), Replace: "web"},
		"attached other[]":         {Target: "other", Replace: "web"},
		"leased id1":               {Target: "plain", Replace: "web"},
	} {
		equal(t, "attachment", must(n.o.Attach(t.Context(), req)).TaskID, want)
	}
	n.control.state.err = errors.New("no such service")
	wantError(t, errorOf(n.o.Attach(t.Context(), AttachRequest{Replace: "web"})), "no such service")
}

func TestBalancerReturnsItsLease(t *testing.T) {
	n := newNode(t, "a")
	n.start()
	lease := func(replace string) error { return n.LeaseBalancer(t.Context(), plainNet.ID, replace) }
	returned := func(count int) {
		t.Helper()
		eventually.True(t, "the lease is returned", func() bool { return len(n.control.get().detached) == count })
	}
	check(t, lease("web")) // the network was left meanwhile
	returned(1)
	must(n.Acquire(plainNet))
	check(t, lease(""))
	equal(t, "balancer for an ordinary sandbox", n.BalancerOf(plainNet.ID), nil)
	check(t, lease("web"))
	equal(t, "address", n.balance(2, plainNet).BalancerOf(plainNet.ID).Addr(), on(plainNet, 50))
	equal(t, "networks of lost leases", []string{n.LoseLease("other"), n.LoseLease("leased id1")}, []string{"", plainNet.ID})
	equal(t, "address after the loss", n.BalancerOf(plainNet.ID).Addr(), on(plainNet, 2))
	returned(2)

	check(t, lease("web"))
	n.control.set(func(s *controlState) { s.err = errors.New("no leader") })
	check(t, lease("web")) // it needs no second lease
	n.Release(plainNet.ID)
	returned(3)
	n.awaitLog("not released yet")
	wantError(t, lease("web"), "load balancer: no leader")
}

func TestHostNeedsFreeAddress(t *testing.T) {
	n := newNode(t, "a").start()
	first := n.client(plainNet, 10)
	cfg := HostConfig{NetworkID: plainNet.ID, Name: "second", Addr: prefix("10.0.1.10/24")}
	wantError(t, errorOf(n.StartHost(cfg)), "MTU")
	cfg.MTU = 1450
	wantError(t, errorOf(n.StartHost(cfg)), "in use by port client")
	check(t, first.Close())
	defer must(n.StartHost(cfg)).Close()
	n.balance(2, plainNet).Release(plainNet.ID)
	must(n.Acquire(plainNet)) // gossip has forgotten the address, the switch has not
	equal(t, "balancer at that address", n.balance(10, plainNet).BalancerOf(plainNet.ID), nil)
	n.awaitLog("cannot start the load balancer")
}
