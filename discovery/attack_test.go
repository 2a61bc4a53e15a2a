package discovery

import (
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// namesake returns a node that claims another node's ID. It has its own keys and
// gossip name.
func namesake(t *testing.T, of, name, vtep string) *member {
	t.Helper()
	return newTestSwarm(t).member(of, name, vtep)
}

// identities advances the clock by d and returns the static keys that are tried for
// handshakes with a node in that time.
func (v *view) identities(node string, d time.Duration) map[[32]byte]bool {
	keys := make(map[[32]byte]bool)
	for end := v.now.Add(d); v.now.Before(end); v.now = v.now.Add(200 * time.Millisecond) {
		if v.needsSnapshot() {
			v.snapshot(1)
		}
		keys[v.handshakeWith[node].Static] = true
	}
	return keys
}

// Another member claims the owner's ID first. Until a handshake succeeds, the keys
// of both are tried in turn; afterwards only the proven ones.
func TestNamesake(t *testing.T) {
	owner, mallory, _ := trio(t)
	v := newView(t)
	fakes := []*member{namesake(t, owner.node, "eeeeeeeeeeee", "192.0.2.66"), namesake(t, owner.node, "000000000000", "192.0.2.67")}
	v.join(mallory)
	v.join(fakes...)
	v.join(owner)
	v.snapshot(1)
	if !v.identities(owner.node, 3*time.Minute)[owner.identity().Static] {
		t.Error("the owner's keys were never tried")
	}
	v.handshake(owner)
	v.needsSnapshot()
	v.snapshot(1)
	if keys := v.identities(owner.node, 3*time.Minute); len(keys) != 1 || !keys[owner.identity().Static] {
		t.Errorf("%d keys are tried during a session with the owner, want only the owner's", len(keys))
	}

	// The owner restarts while its old record is still in gossip.
	delete(v.alive, owner.node)
	again := newTestSwarm(t).member(owner.node, "ffffffffffff", "192.0.2.11")
	v.join(again)
	if !v.identities(owner.node, 3*time.Minute)[again.identity().Static] {
		t.Error("the owner's keys were never tried after its restart")
	}
}

// Another member announces more nodes than a network can have.
func TestTooManyIdentities(t *testing.T) {
	owner, mallory, _ := trio(t)
	v := newView(t)
	v.join(mallory)
	for i := range maxNodes - 1 {
		name := fmt.Sprintf("%012x", i)
		v.addIdentity(&identity{NodeID: "n" + name, Name: name, VTEP: mallory.vtep})
	}
	v.join(owner)
	if snap, _ := v.snapshot(1); snap.Identities[owner.node].Static != owner.identity().Static {
		t.Errorf("real node is missing among %d identities", len(v.network.identities))
	}
	if v.network.identities[mallory.identity().Name] == nil {
		t.Error("a member of the network has lost its identity with the strangers")
	}
}

func quiet(t *testing.T) *Discovery {
	t.Helper()
	d, err := New(Config{AdvertiseAddr: freshAddr(), StateDir: t.TempDir(), Store: directory.NewStore(), Log: slog.New(slog.DiscardHandler)}, new(sessions))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { d.awaitKeysSaved(testTimeout) })
	return d
}

// The list of removed nodes is full. The latest removal still counts.
func TestManyRevocations(t *testing.T) {
	swarm, d := newTestSwarm(t), quiet(t)
	d.OnRevocations(swarm.verify, func([]string) {})
	now := time.Now()
	for i := range maxRevocations {
		id := fmt.Sprint("node", i)
		b, err := crypto.Revocation{NodeID: id, Time: now.Add(time.Duration(i-maxRevocations) * time.Second), Chain: [][]byte{{1}}}.AppendBinary(nil)
		if err != nil {
			t.Fatal(err)
		}
		d.revoked.known[id] = b
	}
	last := "latest"
	b, err := swarm.revocation("manager", last).AppendBinary(nil)
	if err != nil {
		t.Fatal(err)
	}
	d.mu.Lock()
	_, err = d.takeRevocationLocked(last+".manager", b)
	d.mu.Unlock()
	if err != nil {
		t.Fatal(err)
	}
	ids := d.Revoked()
	if !slices.Contains(ids, last) || slices.Contains(ids, "node0") || len(ids) != maxRevocations {
		t.Errorf("%d removed nodes are known, want the limit with the latest and without the oldest", len(ids))
	}
}

// When more nodes were removed than can be published, the first ones are published.
func TestPublishTooMany(t *testing.T) {
	swarm, d := newTestSwarm(t), quiet(t)
	one := swarm.revocation("manager", "removed")
	list := make([]crypto.Revocation, maxRevocations+10)
	for i := range list {
		list[i] = one
		list[i].NodeID = fmt.Sprint("node", i)
	}
	if err := d.PublishRevocations(list); err != nil || len(d.revoked.mine) != maxRevocations || d.revoked.mine["node0"] == nil {
		t.Errorf("PublishRevocations: error %v, published %d, want the limit without an error", err, len(d.revoked.mine))
	}
}

// Before this node has the swarm's roots, a member fills the list of revocations
// that cannot be verified yet. A genuine revocation still counts once the node has
// the roots.
func TestPendingRevocationsFull(t *testing.T) { inVirtualTime(t, testPendingRevocationsFull) }

func testPendingRevocationsFull(t *testing.T) {
	swarm, s := newTestSwarm(t), new(sessions)
	nodes := startNodes(t, 2)
	manager, worker := nodes[0], nodes[1]
	manager.identify(swarm, "manager", s)
	worker.mu.Lock()
	for i := range maxPending {
		id := fmt.Sprint("junk", i)
		b, err := crypto.Revocation{NodeID: id, Chain: [][]byte{{1}}, Signature: []byte{1}}.AppendBinary(nil)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := worker.takeRevocationLocked(id+".x", b); err == nil {
			t.Fatal("unverifiable revocation was accepted")
		}
	}
	worker.mu.Unlock()
	for _, n := range nodes {
		n.join(0)
	}
	if err := manager.PublishRevocations([]crypto.Revocation{swarm.revocation("manager", "removed")}); err != nil {
		t.Fatal(err)
	}
	// The worker has the manager's revocation when it knows an endpoint of it.
	manager.add(0, 1)
	worker.waitNamed(0, 1)
	time.Sleep(resyncDelays[0] + resyncDelays[1] + 2*resyncTimeout) // the revocation is not sent again
	var revoked blacklist
	worker.OnRevocations(swarm.verify, revoked.add)
	eventually.True(t, "the revocation", func() bool { return slices.Contains(revoked.get(), "removed") })
}
