package discovery

import (
	"net/netip"
	"testing"
	"time"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// A removed node that stays in gossip is on no network of the others: also after their restart or its own, and
// for a node that joins later. Its successor at the same address is.
func TestRemovedNodeIsExcluded(t *testing.T) { inVirtualTime(t, testRemovedNodeIsExcluded) }

func testRemovedNodeIsExcluded(t *testing.T) {
	swarm, s := newTestSwarm(t), new(sessions)
	var manager *testNode
	start := func(id string, addr netip.Addr, dir string, host int) *testNode {
		n := startNode(t, addr, dir)
		if err := n.SetKeys(testKeys(1, 2, 3)); err != nil {
			t.Fatal(err)
		}
		n.identify(swarm, id, s)
		n.OnRevocations(swarm.verify, func([]string) {})
		if manager != nil {
			n.Join([]string{manager.addr().String()})
		}
		n.join(0)
		n.joinSealed(1)
		n.add(0, host)
		n.add(1, host)
		return n
	}
	waitHas := func(n *testNode, host int) {
		t.Helper()
		n.waitFor(0, host)
		n.waitFor(1, host)
	}
	manager = start("manager", freshAddr(), t.TempDir(), 1)
	dir, removedDir := t.TempDir(), t.TempDir()
	worker, removed := start("worker", freshAddr(), dir, 2), start("removed", freshAddr(), removedDir, 3)
	waitExcluded := func(n *testNode) {
		t.Helper()
		eventually.True(t, "the removed node is known, and in no snapshot", func() bool {
			n.mu.Lock()
			defer n.mu.Unlock()
			for i := range 2 {
				id := testNet(i).ID
				snap := n.store.Load(id)
				_, isPeer := snap.Peers[removed.addr()]
				_, identified := snap.Identities["removed"]
				if n.networks[id].removedRuns[removed.Name()] == nil || isPeer || identified || n.find(i, 3) != nil {
					return false
				}
			}
			return true
		})
	}
	waitHas(manager, 3)
	waitHas(worker, 3)
	if err := manager.PublishRevocations([]crypto.Revocation{swarm.revocation("manager", "removed")}); err != nil {
		t.Fatal(err)
	}
	s.mu.Lock()
	delete(s.proven, "removed")
	s.mu.Unlock()
	waitExcluded(manager)
	waitExcluded(worker)
	waitHas(manager, 2)
	manager.join(0) // as for each new task
	if manager.find(0, 3) != nil {
		t.Error("joining the network again brings the removed node back")
	}

	worker.stop()
	worker = start("worker", worker.addr(), dir, 2)
	late := start("late", freshAddr(), t.TempDir(), 4)
	waitHas(late, 1)
	waitExcluded(worker)
	waitExcluded(late)

	removed.stop()
	removed = start("removed", removed.addr(), removedDir, 3)
	waitExcluded(manager)
	if n := manager.Status().Unproven; n > 0 {
		t.Errorf("%d records of the removed node count as unproven", n)
	}

	removed.stop()
	successor := start("successor", removed.addr(), t.TempDir(), 5)
	for _, n := range []*testNode{manager, worker, late, successor} {
		waitHas(n, 5)
	}
}

// The VTEP of a removed node on a plain network.
func TestExcludedVTEP(t *testing.T) {
	const vtep = "192.0.2.11"
	swarm := newTestSwarm(t)
	removed, other := swarm.member("removed", "ovndbbbbbbbb", vtep), swarm.member("other", "ovndcccccccc", vtep)
	for name, c := range map[string]struct {
		then     func(v *view)
		excluded bool
	}{
		"it stays in gossip":    {func(v *view) { v.now = v.now.Add(2 * removedTTL) }, true},
		"it has just left":      {func(v *view) { v.leave(removed) }, true},
		"it has left long ago":  {func(v *view) { v.leave(removed); v.now = v.now.Add(2 * removedTTL) }, false},
		"a successor is known":  {func(v *view) { learn(t, v.network, identityTable, other.name, other.entry(v.cfg.ID)) }, false},
		"Docker is a successor": {func(v *view) { v.setMembers(map[netip.Addr]string{removed.vtep: "5cd547ec3efb"}) }, false},
		"a member has forged it": {func(v *view) {
			v.join(other)
			forged := swarm.member("removed", "ovnddddddddd", vtep)
			learn(t, v.network, identityTable, forged.name, forged.entry(v.cfg.ID))
		}, false},
	} {
		v := newView(t)
		v.opts.Encrypted = false
		v.join(removed)
		learn(t, v.network, peerTable, "ep", peerRecord(t, "10.10.0.9/16", "02:42:0a:0a:00:09", vtep))
		if ep, _ := lookup(v.network); ep == nil {
			t.Fatal("a member has no endpoint")
		}
		v.delayedDeletes["ep"] = v.now.Add(time.Hour)
		v.self.trust.removed = func(id string) bool { return id == "removed" }
		lookup(v.network)
		if !v.delayedDeletes["ep"].IsZero() || len(v.saved()) > 0 || v.savedIdentities()[removed.name] == nil {
			t.Fatal("the removed node's endpoint is kept for later, or its identity is not")
		}
		c.then(v)
		snap, _ := v.snapshot(2)
		_, isPeer := snap.Peers[removed.vtep]
		if hasEndpoint := snap.Endpoints.At(innerIP) != nil; hasEndpoint == c.excluded || isPeer == c.excluded {
			t.Errorf("%s: endpoint: %v, peer: %v", name, hasEndpoint, isPeer)
		}
	}
}

func TestRemovedDockerNode(t *testing.T) {
	vtep := netip.MustParseAddr("192.0.2.11")
	v := newView(t)
	v.opts.Encrypted = false
	v.self.trust.removed = func(id string) bool { return id == "5cd547ec3efb" }
	learn(t, v.network, peerTable, "ep", peerRecord(t, "10.10.0.9/16", "02:42:0a:0a:00:09", vtep.String()))
	for _, name := range []string{"5cd547ec3efb", "0123456789ab"} {
		v.setMembers(map[netip.Addr]string{vtep: name})
		if ep, _ := lookup(v.network); (ep == nil) != v.self.trust.removed(name) {
			t.Errorf("the endpoint of %s is %v", name, ep)
		}
	}
}

// A new node at the address of a removed one is a member of its own networks, whatever it has heard.
func TestSuccessorDoesNotExcludeItself(t *testing.T) {
	removed := newTestSwarm(t).member("removed", "ovndbbbbbbbb", ownVTEP.String())
	v := newView(t)
	v.opts.Encrypted, v.self.name = false, "ovndaaaaaaaa"
	v.self.trust.removed = func(id string) bool { return id == "removed" }
	learn(t, v.network, identityTable, removed.name, removed.entry(v.cfg.ID))
	if v.setMembers(map[netip.Addr]string{ownVTEP: v.self.name}); v.members[ownVTEP] != v.self.name {
		t.Errorf("the members are %v", v.members)
	}
}

// The remembered endpoints of a removed node do not return when its run is forgotten.
func TestRememberedEndpointOfRemovedNode(t *testing.T) {
	inModelSwarm(t, 3, "stop 1 3s; kill 0; kill 2; return 0; remove 2 3s", func(t *testing.T, s *modelSwarm) {
		r := s.machines[0].run
		r.mu.Lock()
		defer r.mu.Unlock()
		if kept := r.networks[testNet(0).ID].remote; len(kept) > 0 {
			t.Errorf("the manager keeps %v", kept)
		}
	})
}
