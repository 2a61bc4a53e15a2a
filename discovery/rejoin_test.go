package discovery

import (
	"log/slog"
	"testing"
	"time"

	"github.com/moby/moby/v2/daemon/libnetwork/networkdb"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// A steppedNode runs the steps of Run only when the test requests them.
type steppedNode struct {
	*testNode
	loop *loop
}

func startStepped(t *testing.T) *steppedNode {
	t.Helper()
	store := directory.NewStore()
	d, err := New(Config{AdvertiseAddr: freshAddr(), StateDir: t.TempDir(), Store: store, Log: slog.New(slog.DiscardHandler), listen: transportOf(t)}, new(sessions))
	if err != nil {
		t.Fatal(err)
	}
	n := &steppedNode{&testNode{Discovery: d, t: t, cfg: d.cfg, store: store}, newLoop(d)}
	t.Cleanup(n.loop.stop)
	if err := n.SetKeys(testKeys(1, 2, 3)); err != nil {
		t.Fatal(err)
	}
	return n
}

func (n *steppedNode) reconcile() {
	n.t.Helper()
	if err := n.loop.reconcile(n.t.Context()); err != nil {
		n.t.Fatal(err)
	}
}

// until runs steps of the loop until the condition holds.
func (n *steppedNode) until(what string, cond func() bool) {
	n.t.Helper()
	eventually.True(n.t, what, func() bool {
		select {
		case <-n.loop.wake:
			n.reconcile()
		case ev := <-n.loop.events:
			n.loop.learn(ev.(networkdb.WatchEvent))
		case <-n.loop.reached:
			n.loop.noteReached()
		default:
			n.loop.publishDirty()
			n.loop.tick()
		}
		return cond()
	})
}

// startOther runs a node with endpoint 1 on a plain and on an encrypted network.
func startOther(t *testing.T, swarm *testSwarm, s *sessions) (other *testNode, networks []NetworkConfig) {
	t.Helper()
	other = startNodes(t, 1)[0]
	other.identify(swarm, "other", s)
	networks = []NetworkConfig{testNet(0), sealedNet(1)}
	for i, cfg := range networks {
		if err := other.JoinNetwork(cfg); err != nil {
			t.Fatal(err)
		}
		other.add(i, 1)
	}
	return other, networks
}

// knows reports whether endpoint 1 of network i is known by name.
func (n *steppedNode) knows(i int) bool {
	ep := n.find(i, 1)
	return ep != nil && ep.Kind == directory.Task
}

// A node that leaves a network and joins it again at once knows the other nodes on
// it, whether or not the leave had begun: NetworkDB does not report them twice.
func TestRejoin(t *testing.T) { inVirtualTime(t, testRejoin) }

func testRejoin(t *testing.T) {
	swarm, s := newTestSwarm(t), new(sessions)
	other, networks := startOther(t, swarm, s)
	n := startStepped(t)
	n.Join([]string{other.addr().String()})
	n.identify(swarm, "rejoining", s)
	for i, cfg := range networks {
		if err := n.JoinNetwork(cfg); err != nil {
			t.Fatal(err)
		}
		n.add(i, 2)
		n.until("the endpoint of the other node", func() bool { return n.knows(i) })

		n.LeaveNetwork(cfg.ID)
		if m := n.loop.gossip.networks[cfg.ID]; i == 1 {
			n.reconcile()
			if m.leaveAt.IsZero() {
				t.Error("does not wait until the others have received the releases")
			}
			m.leaveAt = time.Now().Add(time.Hour)
		}
		if err := n.JoinNetwork(cfg); err != nil {
			t.Fatal(err)
		}
		n.reconcile()
		n.loop.publishDirty()
		if !n.knows(i) {
			t.Errorf("network %s: the other node's endpoint is no longer known", cfg.Name)
		}
	}
}

// On a node that has just started, names count as incomplete until it has found the
// other nodes and their endpoints.
func TestNamesBeingLearned(t *testing.T) { inVirtualTime(t, testNamesBeingLearned) }

func testNamesBeingLearned(t *testing.T) {
	swarm, s := newTestSwarm(t), new(sessions)
	other, networks := startOther(t, swarm, s)
	n := startStepped(t)
	n.loop.began = time.Now().Add(time.Hour) // independent of the machine's speed
	n.Join([]string{freshAddr().String()})   // an address without a node
	n.identify(swarm, "newcomer", s)
	for _, cfg := range networks {
		if err := n.JoinNetwork(cfg); err != nil {
			t.Fatal(err)
		}
	}
	learning := func(i int) bool { return !n.store.Load(networks[i].ID).YoungUntil.IsZero() }
	n.until("alone in gossip", func() bool { return len(n.Status().Nodes) == 1 })
	for i, cfg := range networks {
		if !learning(i) {
			t.Errorf("names of %s count as complete without the other nodes", cfg.Name)
		}
	}
	n.Join([]string{other.addr().String()})
	n.until("the networks learned", func() bool {
		for i, cfg := range networks {
			if !learning(i) && !n.knows(i) {
				t.Fatalf("names of %s count as complete without the other node's endpoint", cfg.Name)
			}
		}
		return !learning(0) && !learning(1)
	})
}

// TestJoinAgain: a delayed deletion outlives a change of the network's configuration.
func TestJoinAgain(t *testing.T) { inVirtualTime(t, testJoinAgain) }

func testJoinAgain(t *testing.T) {
	n := startNodes(t, 1)[0]
	cfg := testNet(0)
	join := func() *network {
		t.Helper()
		if err := n.JoinNetwork(cfg); err != nil {
			t.Fatal(err)
		}
		n.mu.Lock()
		defer n.mu.Unlock()
		return n.networks[cfg.ID]
	}
	first := join()
	n.mu.Lock()
	first.delayedDeletes["ep"] = time.Now().Add(time.Hour)
	n.mu.Unlock()
	again := join()
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(again.delayedDeletes) != 1 {
		t.Error("the endpoint of a node that has gone stays for ever")
	}
}
