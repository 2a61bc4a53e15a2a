package discovery

import (
	"bytes"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/discovery/internal/netdb"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// sessions stands in for the crypto engine: it records which nodes have completed
// handshakes and which are in session.
type sessions struct {
	mu     sync.Mutex
	proven map[string]directory.Identity
}

func (s *sessions) Alive(id string) bool {
	_, _, ok := s.Verified(id)
	return ok
}

func (s *sessions) Verified(id string) (static, record [32]byte, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	i, ok := s.proven[id]
	return i.Static, i.Record, ok
}

func (*sessions) IsManager(string) bool { return false }

// withManagers are sessions in which some nodes are managers.
type withManagers struct {
	Sessions
	isManager func(id string) bool
}

func (s withManagers) IsManager(id string) bool { return s.isManager(id) }

// noTrust returns the trust of a node without an identity and without sessions.
func noTrust() *trust {
	return &trust{sessions: new(sessions), removed: func(string) bool { return false }, now: time.Now}
}

func (s *sessions) end(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.proven, id)
}

// identify gives a node an identity in the swarm. All nodes that share s are in
// session.
func (n *testNode) identify(swarm *testSwarm, node string, s *sessions) *member {
	n.t.Helper()
	m := swarm.member(node, n.Name(), n.addr().String())
	if err := n.SetIdentity(m.identity(), m.id.SignEndpoint); err != nil {
		n.t.Fatal(err)
	}
	n.mu.Lock()
	n.trust.sessions = s
	n.mu.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.proven == nil {
		s.proven = make(map[string]directory.Identity)
	}
	s.proven[node] = m.identity()
	return m
}

func (n *testNode) joinSealed(i int) {
	n.t.Helper()
	if err := n.JoinNetwork(sealedNet(i)); err != nil {
		n.t.Fatal(err)
	}
}

// waitOwned waits until endpoint host of network i belongs to a node. With owner ""
// it waits until the endpoint is removed.
func (n *testNode) waitOwned(i, host int, owner string) {
	n.t.Helper()
	eventually.True(n.t, "owner of the endpoint: "+owner, func() bool {
		ep := n.find(i, host)
		return ep == nil && owner == "" || ep != nil && ep.Owner == owner
	})
}

// Three nodes announce their identities and endpoints, before or after they join
// the network. A released endpoint is free at once, even if its node still exists.
func TestSealedNetwork(t *testing.T) { inVirtualTime(t, testSealedNetwork) }

func testSealedNetwork(t *testing.T) {
	swarm, s := newTestSwarm(t), new(sessions)
	nodes := startNodes(t, 3)
	ids := []string{"node0", "node1", "node2"}
	nodes[0].identify(swarm, ids[0], s)
	for i, n := range nodes {
		n.joinSealed(0)
		n.add(0, i+1)
	}
	time.Sleep(lookInterval)
	if nodes[0].find(0, 2) != nil {
		t.Error("endpoint without a signature was accepted")
	}
	nodes[1].identify(swarm, ids[1], s)
	nodes[2].identify(swarm, ids[2], s)
	for i, n := range nodes {
		for j, owner := range ids {
			n.waitOwned(0, j+1, owner)
			n.waitNamed(0, j+1)
			eventually.True(t, "the owner's names", func() bool {
				ep := n.find(0, j+1)
				return ep.NodeID == nodes[j].Name() && ep.VTEP == nodes[j].addr()
			})
		}
		eventually.True(t, "identities of the other two nodes", func() bool { return len(n.store.Load(testNet(0).ID).Identities) == 2 })
		snap := n.store.Load(testNet(0).ID)
		if snap.Identities[ids[i]].NodeID != "" {
			t.Errorf("node %d has its own identity among %v", i, snap.Identities)
		}
		for id, known := range snap.Identities {
			if j := slices.Index(ids, id); known.Static != s.proven[id].Static || known.VTEP != nodes[j].addr() || known.Name != nodes[j].Name() {
				t.Errorf("node %d has identity %s as %+v", i, id, known)
			}
		}
		if st := n.Status(); st.Unproven != 0 || st.Conflicts != 0 || st.BadRecords != 0 {
			t.Errorf("node %d: %+v", i, st)
		}
	}

	// An endpoint is removed, and its address is used by another node.
	if err := nodes[1].RemoveEndpoint(testNet(0).ID, testEP(0, 2).ID); err != nil {
		t.Fatal(err)
	}
	for _, n := range []*testNode{nodes[0], nodes[2]} {
		n.waitOwned(0, 2, "")
	}
	moved := testEP(0, 2)
	moved.ID = "moved"
	if err := nodes[2].AddEndpoint(testNet(0).ID, moved); err != nil {
		t.Fatal(err)
	}
	nodes[0].waitOwned(0, 2, ids[2])
	nodes[1].waitOwned(0, 2, ids[2])

	// A node leaves the network without removing its endpoints first. It stays in
	// session.
	nodes[2].LeaveNetwork(testNet(0).ID)
	for _, n := range nodes[:2] {
		n.waitOwned(0, 2, "")
		n.waitOwned(0, 3, "")
	}
	// It joins again.
	nodes[2].joinSealed(0)
	nodes[2].add(0, 3)
	nodes[0].waitOwned(0, 3, ids[2])

	// A renewed certificate changes only the signed statement.
	renewed := s.proven[ids[2]]
	renewed.Signature = bytes.Repeat([]byte{1}, 70)
	sign := nodes[2].trust.sign
	if err := nodes[2].SetIdentity(renewed, sign); err != nil {
		t.Fatal(err)
	}
	eventually.True(t, "the new statement", func() bool {
		return bytes.Equal(nodes[0].store.Load(testNet(0).ID).Identities[ids[2]].Signature, renewed.Signature)
	})
	nodes[0].waitOwned(0, 3, ids[2])

	nodes[2].stop()
	nodes[0].waitOwned(0, 3, "")
}

// A member overwrites, deletes and repeats other nodes' records in gossip. No
// endpoint is redirected, and the owner restores its records for new nodes.
func TestForgerInGossip(t *testing.T) { inVirtualTime(t, testForgerInGossip) }

func testForgerInGossip(t *testing.T) {
	swarm, s := newTestSwarm(t), new(sessions)
	nodes := startNodes(t, 2)
	owner, watcher := nodes[0], nodes[1]
	owner.identify(swarm, "owner", s)
	watcher.identify(swarm, "watcher", s)
	for i, n := range nodes {
		n.joinSealed(0)
		n.add(0, i+1)
	}
	watcher.waitOwned(0, 1, "owner")

	forger := silentNode(t, owner)
	id, ep := testNet(0).ID, testEP(0, 1)
	mallory := swarm.member("mallory", forger.self, "127.9.9.9")
	s.mu.Lock()
	s.proven["mallory"] = mallory.identity()
	s.mu.Unlock()
	var old []byte
	eventually.True(t, "the owner's record at the forger", func() (ok bool) {
		var err error
		old, err = forger.db.GetEntry(peerTable, id, ep.ID)
		return err == nil && len(forger.nodesOf(id)) == 3
	})
	forge := func(table, key string, value []byte) {
		t.Helper()
		forger.set(table, id, key, []byte{0}, value)
	}
	restored := func(want []byte) func() bool {
		return func() bool {
			got, err := forger.db.GetEntry(peerTable, id, ep.ID)
			return err == nil && bytes.Equal(got, want)
		}
	}
	forge(identityTable, mallory.name, mallory.entry(id))
	forge(peerTable, "a", mallory.claim("a", ep.Addr.String())) // a smaller ID than the owner's
	eventually.True(t, "the claim that waits", func() bool { return watcher.Status().Conflicts == 1 })

	forge(peerTable, ep.ID, mallory.claim(ep.ID, ep.Addr.String()))
	eventually.True(t, "the owner's record back after a forgery", restored(old))
	forge(peerTable, ep.ID, nil)
	eventually.True(t, "the owner's record back after its deletion", restored(old))
	// The record changes, but never the endpoint.
	watcher.waitOwned(0, 1, "owner")
	forge(identityTable, owner.Name(), mallory.entry(id, func(i *directory.Identity) { i.Name = owner.Name() }))
	eventually.True(t, "the owner's identity back", func() bool {
		got, err := forger.db.GetEntry(identityTable, id, owner.Name())
		return err == nil && !bytes.Equal(got, mallory.entry(id, func(i *directory.Identity) { i.Name = owner.Name() }))
	})
	watcher.waitOwned(0, 1, "owner")

	// The owner releases the endpoint, and the forger repeats the old claim.
	if err := owner.RemoveEndpoint(id, ep.ID); err != nil {
		t.Fatal(err)
	}
	watcher.waitOwned(0, 1, "mallory")
	forge(peerTable, "a", mallory.claim("a", ep.Addr.String(), released))
	watcher.waitOwned(0, 1, "")
	forge(peerTable, ep.ID, old)
	newcomer := startNode(t, freshAddr(), t.TempDir())
	if err := newcomer.SetKeys(testKeys(1, 2, 3)); err != nil {
		t.Fatal(err)
	}
	newcomer.Join([]string{watcher.addr().String()})
	newcomer.identify(swarm, "newcomer", s)
	newcomer.joinSealed(0)
	newcomer.waitOwned(0, 2, "watcher")
	eventually.True(t, "the old claim contradicted", func() bool {
		_, err := forger.db.GetEntry(peerTable, id, ep.ID)
		return err != nil
	})
	newcomer.waitOwned(0, 1, "")
	watcher.waitOwned(0, 1, "")
}

// When an owner is killed, its endpoint is removed at the end of the session, not
// earlier.
func TestOwnerKilled(t *testing.T) { inVirtualTime(t, testOwnerKilled) }

func testOwnerKilled(t *testing.T) {
	swarm, s := newTestSwarm(t), new(sessions)
	nodes := startNodes(t, 2)
	for i, n := range nodes {
		n.identify(swarm, []string{"node0", "node1"}[i], s)
		n.joinSealed(0)
	}
	dying := swarm.member("dying", "eeeeeeeeeeee", freshAddr().String())
	addr := dying.vtep
	ring, err := gossipKeys(testKeys(1, 2, 3))
	if err != nil {
		t.Fatal(err)
	}
	g, err := startGossip(&Config{BindAddr: addr, AdvertiseAddr: addr, Port: DefaultPort, Log: nodes[0].cfg.Log, listen: transportOf(t)}, dying.name, ring)
	if err != nil {
		t.Fatal(err)
	}
	s.mu.Lock()
	s.proven["dying"] = dying.identity()
	s.mu.Unlock()
	if err := g.join([]string{nodes[0].addr().String()}, DefaultPort, testTimeout); err != nil {
		t.Fatal(err)
	}
	id := testNet(0).ID
	g.apply(map[string]map[string]entry{id: {
		"ep":       {location: dying.claim("ep", testEP(0, 7).Addr.String()), released: dying.claim("ep", testEP(0, 7).Addr.String(), released)},
		dying.name: {identity: dying.entry(id)},
	}})
	for _, n := range nodes {
		n.waitOwned(0, 7, "dying")
	}
	g.close() // as when gossip is restarted: it announces its leave, but releases nothing
	on := func(n *testNode) bool { _, ok := n.store.Load(id).Peers[addr]; return ok }
	for _, n := range nodes {
		eventually.True(t, "gone from gossip", func() bool {
			return !slices.ContainsFunc(n.Status().Nodes, func(o Node) bool { return o.Addr == addr })
		})
		if n.find(0, 7) == nil || !on(n) {
			t.Error("endpoint was removed while its owner is in session")
		}
		if _, known := n.store.Load(id).Identities["dying"]; !known {
			t.Error("identity was removed while the node is in session")
		}
	}
	s.end("dying")
	for _, n := range nodes {
		n.waitOwned(0, 7, "")
		if on(n) {
			t.Error("its VTEP is still a peer")
		}
	}
}

// A worker that restarts while no manager answers remembers the other nodes' keys
// and endpoints.
func TestSealedRestart(t *testing.T) { inVirtualTime(t, testSealedRestart) }

func testSealedRestart(t *testing.T) {
	swarm, s := newTestSwarm(t), new(sessions)
	nodes := startNodes(t, 2)
	dir := t.TempDir()
	nodes[0].identify(swarm, "node0", s)
	nodes[0].joinSealed(0)
	nodes[0].add(0, 1)
	nodes[1].stop()
	worker := startNode(t, freshAddr(), dir)
	if err := worker.SetKeys(testKeys(1, 2, 3)); err != nil {
		t.Fatal(err)
	}
	worker.Join([]string{nodes[0].addr().String()})
	worker.identify(swarm, "worker", s)
	worker.joinSealed(0)
	worker.waitOwned(0, 1, "node0")
	eventually.True(t, "the owner's identity", func() bool { // the session has proven the endpoint without it
		return worker.store.Load(testNet(0).ID).Identities["node0"].NodeID != ""
	})
	worker.stop()

	worker = startNode(t, worker.addr(), dir, func(d *Discovery) { d.keys = nil }) // without gossip, too
	worker.joinSealed(0)
	worker.waitOwned(0, 1, "node0")
	if i := worker.store.Load(testNet(0).ID).Identities["node0"]; i.Static != s.proven["node0"].Static || i.VTEP != nodes[0].addr() {
		t.Errorf("remembered identity is %+v", i)
	}
	if worker.Status().Remembered != 1 {
		t.Errorf("status %+v, want 1 remembered endpoint", worker.Status())
	}
}

func TestSetIdentityRefuses(t *testing.T) {
	n := startNode(t, freshAddr(), t.TempDir())
	sign := func(crypto.EndpointClaim) []byte { return nil }
	for what, id := range map[string]directory.Identity{
		"no ID":        {Signature: []byte{1}},
		"odd ID":       {NodeID: "a/b", Signature: []byte{1}},
		"no signature": {NodeID: "node", VTEP: netip.MustParseAddr("192.0.2.1")},
	} {
		if err := n.SetIdentity(id, sign); err == nil {
			t.Errorf("%s: SetIdentity accepted it", what)
		}
	}
}

// The owner is no longer on the network, so only its direct answer can end the claim.
func TestOwnerAnswersAboutAnOrphan(t *testing.T) {
	atRest(t, func(t *testing.T, n *restingNode) {
		owner := startNodes(t, 1)[0]
		owner.SetIdentity(n.other.identity(), n.other.id.SignEndpoint)
		owner.join(1)
		n.Join([]string{owner.addr().String()})
		n.until("the owner's name", func() bool { return n.plain.chosen["other"] != nil })
		n.orphan()
		n.rest()
		time.Sleep(askDelay)
		for range 3 {
			n.rest()
			time.Sleep(lookInterval)
		}
		if len(n.loop.reports) != 1 || n.find(0, 9) == nil {
			t.Fatalf("%d answers, want one; the endpoint is %v", len(n.loop.reports), n.find(0, 9))
		}
		n.loop.learnReport(<-n.loop.reports)
		n.hear(n.sealed.cfg.ID, peerTable, "ep", n.other.claim("ep", ownedIP)) // older than the release
		n.rest()
		if n.rest(); n.find(0, 9) != nil || !n.sealed.askAt.IsZero() {
			t.Errorf("the endpoint is %v, and the next question due at %v", n.find(0, 9), n.sealed.askAt)
		}
	})
}

func TestOldClaimIsReleasedOnce(t *testing.T) {
	atRest(t, func(t *testing.T, n *restingNode) {
		g, id := n.loop.gossip, n.sealed.cfg.ID
		n.hear(id, peerTable, "replayed", n.own.claim("replayed", ownedIP))
		n.rest()
		n.loop.learnReport(netdb.Report{Stale: []netdb.Entry{{Table: peerTable, Network: id, Key: "stale", Value: n.own.claim("stale", ownedIP)}}})
		before := g.db.TableTime()
		g.retract(id, testEP(0, 1).ID, []byte("of an endpoint that is announced"))
		g.retract("left", "ep", []byte("on a network that was left"))
		n.rest()
		var keys []string
		g.db.WalkTable(peerTable, func(_, key string, value []byte, deleted bool) bool {
			if r, _ := unmarshalPeer(value); deleted && r.GetReleased() {
				keys = append(keys, key)
			}
			return false
		})
		if !slices.Equal(keys, []string{"replayed", "stale"}) || g.db.TableTime() != before {
			t.Errorf("%v are released, and %d changes follow", keys, g.db.TableTime()-before)
		}
	})
}

func TestDefenceIsPaced(t *testing.T) {
	atRest(t, func(t *testing.T, n *restingNode) {
		for host := 1; host <= maxReannounced+1; host++ {
			n.add(0, host)
			n.reconcile()
			n.hear(n.sealed.cfg.ID, peerTable, testEP(0, host).ID, nil)
		}
		n.loop.tick()
		if left := n.loop.gossip.networks[n.sealed.cfg.ID].contested; len(left) != 1 {
			t.Errorf("%d entries wait for the next tick, want 1", len(left))
		}
	})
}

func TestRenewedIdentityIsAnnounced(t *testing.T) {
	atRest(t, func(t *testing.T, n *restingNode) {
		n.trust.sessions = withManagers{n.trust.sessions, func(id string) bool { return id == "other" }}
		if !n.sealed.owners().of("other").manager {
			t.Error("a proven manager is none")
		}
		n.loop.cfg.FlowLog = true
		renewed := n.identify(n.swarm, "own", new(sessions))
		n.rest()
		for id := range n.networks {
			b, _ := n.loop.gossip.db.GetEntry(identityTable, id, n.Name())
			if i, err := parseIdentity(id, n.Name(), b); err != nil || i.Record != renewed.identity().Record || i.Features&directory.FeatureFlowLog == 0 {
				t.Errorf("%s has %+v, %v", id, i, err)
			}
		}
	})
}
