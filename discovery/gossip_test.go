package discovery

import (
	"bytes"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/moby/moby/v2/daemon/libnetwork/networkdb"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// Keys are rotated while endpoints are added and removed. As with the managers'
// dispatchers, the nodes change keys one by one, so that for a while they send with
// different ones. No endpoint is lost and no node leaves.
func TestKeyRotation(t *testing.T) { inVirtualTime(t, testKeyRotation) }

func testKeyRotation(t *testing.T) {
	nodes := startNodes(t, 3)
	for i, n := range nodes {
		n.join(0)
		n.add(0, i+1)
	}
	host := 10
	for rotation := range uint64(4) {
		tags := []uint64{rotation + 2, rotation + 3, rotation + 4}
		for i, n := range nodes {
			if err := n.SetKeys(testKeys(tags...)); err != nil {
				t.Fatal(err)
			}
			host++
			nodes[(i+1)%len(nodes)].add(0, host)
			for _, o := range nodes {
				o.waitFor(0, host)
			}
		}
	}
	for _, n := range nodes {
		n.waitNodes(3)
		for h := 1; h <= 3; h++ {
			n.waitFor(0, h)
		}
	}

	// A node that has only the first keys can no longer join.
	addr := freshAddr()
	ring, _ := gossipKeys(testKeys(1, 2, 3))
	stranger, err := startGossip(&Config{BindAddr: addr, AdvertiseAddr: addr, Port: DefaultPort, Log: slog.New(slog.DiscardHandler), listen: transportOf(t)}, directory.NewName(), ring)
	if err != nil {
		t.Fatal(err)
	}
	defer stranger.close()
	if stranger.join([]string{nodes[0].addr().String()}, DefaultPort, testTimeout) == nil {
		t.Error("a node with a removed key can still join")
	}
}

// All nodes join a network and add an endpoint at the same moment.
func TestJoinAtOnce(t *testing.T) { inVirtualTime(t, testJoinAtOnce) }

func testJoinAtOnce(t *testing.T) {
	nodes := startNodes(t, 3)
	for round := range 5 {
		for i, n := range nodes {
			n.join(round)
			n.add(round, i+1)
		}
		for _, n := range nodes {
			for h := 1; h <= 3; h++ {
				n.waitFor(round, h)
			}
		}
	}
}

// Two nodes join a network and have sent all their entries before they learn about
// each other. This tests gossip without Discovery, which would repair it.
func TestCrossed(t *testing.T) { inVirtualTime(t, testCrossed) }

func testCrossed(t *testing.T) {
	const id = "net"
	routeLogs(slog.New(slog.DiscardHandler))
	var pair []*gossip
	for i := range 2 {
		addr := freshAddr()
		ring, err := gossipKeys(testKeys(1, 2, 3))
		if err != nil {
			t.Fatal(err)
		}
		cfg := &Config{BindAddr: addr, AdvertiseAddr: addr, Port: DefaultPort, Log: slog.New(slog.DiscardHandler), listen: transportOf(t)}
		g, err := startGossip(cfg, directory.NewName(), ring)
		if err != nil {
			t.Fatal(err)
		}
		defer g.close()
		mine := fmt.Sprint("ep", i)
		if !g.apply(map[string]map[string]entry{id: {mine: {location: []byte(mine), naming: []byte(mine)}}}) {
			t.Fatal("cannot publish an entry")
		}
		pair = append(pair, g)
	}
	time.Sleep(time.Second) // five rounds of gossip; an entry takes part in four
	if err := pair[0].join([]string{pair[1].addr()}, DefaultPort, testTimeout); err != nil {
		t.Fatal(err)
	}
	eventually.True(t, "both entries at both nodes", func() bool {
		complete := true
		for _, g := range pair {
			g.repeatForNewcomers()
			for _, table := range []string{peerTable, endpointTable} {
				complete = complete && len(g.db.GetTableByNetwork(table, id)) == 2
			}
		}
		return complete
	})
}

// addr returns the address of g.
func (g *gossip) addr() string {
	for _, p := range g.db.ClusterPeers() {
		if p.Name == g.self {
			return p.IP.String()
		}
	}
	return ""
}

// Two nodes have run separately, with endpoints, before the first one connects to
// the second.
func TestManagerComesLate(t *testing.T) { inVirtualTime(t, testManagerComesLate) }

func testManagerComesLate(t *testing.T) {
	manager, worker := startNode(t, freshAddr(), t.TempDir()), startNode(t, freshAddr(), t.TempDir())
	for i, n := range []*testNode{manager, worker} {
		if err := n.SetKeys(testKeys(1, 2, 3)); err != nil {
			t.Fatal(err)
		}
		n.join(0)
		n.add(0, i+1)
		n.waitNodes(1)
	}
	// Long enough that their gossip has ended and that they do not seem to have
	// joined at the same moment.
	time.Sleep(crossingWindow + time.Second)
	worker.Join([]string{manager.addr().String()})
	worker.waitFor(0, 1)
	manager.waitFor(0, 2)
}

// Remembered endpoints are used until gossip has had time to confirm them. They are
// dropped if it does not.
func TestRememberedDropped(t *testing.T) { inVirtualTime(t, testRememberedDropped) }

func testRememberedDropped(t *testing.T) {
	dir := t.TempDir()
	nodes := startNodes(t, 2)
	worker := startNode(t, freshAddr(), dir)
	if err := worker.SetKeys(testKeys(1, 2, 3)); err != nil {
		t.Fatal(err)
	}
	worker.Join([]string{nodes[0].addr().String()})
	worker.join(0)
	for i, n := range nodes {
		n.join(0)
		n.add(0, i+1)
		worker.waitNamed(0, i+1)
	}
	worker.waitNodes(3) // both are saved, including the one that stays
	worker.stop()
	nodes[1].stop()
	// Otherwise the first node may still tell the worker about the endpoint.
	nodes[0].waitNodes(1)
	nodes[0].waitGone(0, 2)

	worker = startNode(t, worker.addr(), dir, func(d *Discovery) {
		d.unconfirmedFor = 3 * time.Second
		// Run was not called, so no gossip has arrived.
		n := &testNode{Discovery: d, t: t, store: d.cfg.Store}
		n.join(0)
		if n.find(0, 1) == nil || n.find(0, 2) == nil || d.Status().Remembered != 2 {
			t.Fatal("endpoints of the previous run are not remembered")
		}
		if name := n.find(0, 1).Name; name != "ep1" {
			t.Errorf("name %q, want ep1", name)
		}
	})
	worker.waitNodes(2) // through the nodes that it remembers
	worker.waitGone(0, 2)
	eventually.True(t, "the endpoint that gossip confirms", func() bool {
		return worker.find(0, 1) != nil && worker.Status().Remembered == 0
	})
}

func TestWithdrawnIsNotRemembered(t *testing.T) { inVirtualTime(t, testWithdrawnIsNotRemembered) }

func testWithdrawnIsNotRemembered(t *testing.T) {
	dir := t.TempDir()
	nodes := startNodes(t, 1)
	worker := startNode(t, freshAddr(), dir)
	if err := worker.SetKeys(testKeys(1, 2, 3)); err != nil {
		t.Fatal(err)
	}
	worker.Join([]string{nodes[0].addr().String()})
	worker.join(0)
	nodes[0].join(0)
	nodes[0].add(0, 1)
	worker.waitFor(0, 1)
	nodes[0].stop()
	worker.waitGone(0, 1)
	worker.stop()

	worker = startNode(t, worker.addr(), dir)
	worker.join(0)
	if worker.find(0, 1) != nil {
		t.Error("withdrawn endpoint is still remembered")
	}
}

// There are many endpoints. Those that exist before the second node joins arrive by bulk
// sync. Later ones arrive at the rate of NetworkDB's gossip, about seven records in 200 ms.
// They are of another network, since the first one's gossip goes on with all its records.
func TestManyEndpoints(t *testing.T) { inVirtualTime(t, testManyEndpoints) }

func testManyEndpoints(t *testing.T) {
	const before, later = 800, 100
	nodes := startNodes(t, 2)
	nodes[0].join(0)
	for h := range before {
		nodes[0].add(0, h+1)
	}
	time.Sleep(time.Second) // until the second node knows that the first is on the network
	named := func(network, count int) func() bool {
		return func() bool {
			found := 0
			for _, ep := range nodes[1].store.Load(testNet(network).ID).Endpoints.All() {
				if ep.Kind == directory.Task && ep.Name == fmt.Sprintf("ep%d", int(ep.Addr.As4()[2])<<8|int(ep.Addr.As4()[3])) {
					found++
				}
			}
			return found == count
		}
	}
	nodes[1].join(0)
	eventually.Within(3*testTimeout).True(t, "endpoints by bulk sync", named(0, before))
	for i, n := range nodes {
		n.join(1)
		n.add(1, later+i+1)
	}
	nodes[0].waitFor(1, later+2)
	nodes[1].waitFor(1, later+1)
	for h := range later {
		nodes[0].add(1, h+1)
	}
	eventually.Within(3*testTimeout).True(t, "endpoints by gossip", named(1, later+2))
}

// aloneEnv makes TestNothingLeft run in a separate process, whose goroutines it counts.
const aloneEnv = "OVND_TEST_DISCOVERY_ALONE"

// When Run has returned, all its sockets are closed. When NetworkDB's calls have
// timed out, no goroutine is left either.
func TestNothingLeft(t *testing.T) {
	if os.Getenv(aloneEnv) == "" {
		t.Parallel()
		var out bytes.Buffer
		cmd := exec.Command("/proc/self/exe", "-test.run=^TestNothingLeft$", "-test.v")
		cmd.Env = append(os.Environ(), aloneEnv+"=1")
		cmd.Stdout, cmd.Stderr = &out, &out
		if err := lab.New(t).Host("alone").Start(cmd).Wait(); err != nil || !strings.Contains(out.String(), "--- PASS: TestNothingLeft") {
			t.Errorf("%v:\n%s", err, out.String())
		}
		return
	}
	before := goroutines()
	addrs := []netip.Addr{freshAddr(), freshAddr()}
	swarm, s := newTestSwarm(t), new(sessions)
	for range 2 {
		var nodes []*testNode
		for i, addr := range addrs {
			n := startNode(t, addr, t.TempDir())
			if err := n.SetKeys(testKeys(1, 2, 3)); err != nil {
				t.Fatal(err)
			}
			n.Join([]string{addrs[0].String()})
			n.identify(swarm, fmt.Sprint("node", i), s)
			n.joinSealed(0)
			n.add(0, i+1)
			nodes = append(nodes, n)
		}
		nodes[0].waitFor(0, 2)
		nodes[1].waitFor(0, 1)
		if goroutines() <= before {
			t.Fatal("the number of goroutines does not include NetworkDB's")
		}
		for i, n := range nodes {
			n.stop()
			if err := checkPort(addrs[i], DefaultPort); err != nil {
				t.Fatal(err)
			}
		}
	}
	eventually.True(t, "as many goroutines as before", func() bool { return goroutines() <= before })
}

// goroutines returns the number of goroutines that run code of this package's
// dependencies.
func goroutines() (n int) {
	buf := make([]byte, 4<<20)
	for g := range strings.SplitSeq(string(buf[:runtime.Stack(buf, true)]), "\n\n") {
		if strings.Contains(g, "memberlist") || strings.Contains(g, "networkdb") || strings.Contains(g, "go-events") {
			n++
		}
	}
	return n
}

func TestFailedChangeIsRepeated(t *testing.T) {
	atRest(t, func(t *testing.T, n *restingNode) {
		g := n.loop.gossip
		g.db.JoinNetwork(testNet(2).ID) // so that the loop's join fails
		n.join(2)
		if n.rest(); !n.loop.incomplete {
			t.Error("a failed join counts as done")
		}
		g.db.LeaveNetwork(testNet(2).ID)
		if n.rest(); n.loop.incomplete || g.networks[testNet(2).ID] == nil {
			t.Error("the join is not repeated")
		}
	})
}

// Any member can delete an entry. That must not keep its owner from going on.
func TestWithdrawingADeletedRecord(t *testing.T) {
	atRest(t, func(t *testing.T, n *restingNode) {
		ep := testEP(1, 1)
		n.loop.gossip.db.DeleteEntry(endpointTable, n.plain.cfg.ID, ep.ID)
		ep.Pending = true
		n.AddEndpoint(n.plain.cfg.ID, ep)
		n.rest()
		if n.rest(); n.loop.incomplete {
			t.Errorf("the change is repeated without end: %s", n.log.String())
		}
		ep.Pending = false
		n.AddEndpoint(n.plain.cfg.ID, ep)
		n.rest()
		if has := n.loop.gossip.inGossip(n.plain.cfg.ID); !has(endpointTable, ep.ID) || has(startingTable, ep.ID) {
			t.Error("the endpoint does not become ready")
		}
	})
}

func TestFailedNodesAreRemembered(t *testing.T) {
	l := newLoop(new(Discovery))
	l.noteNode(networkdb.WatchEvent{Prev: []byte("junk")})
	l.noteNode(networkdb.WatchEvent{Prev: []byte("{}")})
	addr, value := netip.MustParseAddr("10.0.0.0"), []byte(nil)
	for range maxFailed + 1 {
		addr = addr.Next()
		value, _ = json.Marshal(networkdb.NodeAddr{Addr: addr.AsSlice()})
		l.noteNode(networkdb.WatchEvent{Prev: value})
	}
	if len(l.failed) != 1 || !l.failed[addr] {
		t.Errorf("%d nodes have failed, want only the one beyond the limit", len(l.failed))
	}
	if l.noteNode(networkdb.WatchEvent{Value: value}); l.failed[addr] {
		t.Error("a node that is back counts as failed")
	}
}

func TestWhenEntriesAreRepeated(t *testing.T) {
	atRest(t, func(t *testing.T, n *restingNode) {
		g, began := n.loop.gossip, time.Now()
		g.networks[n.plain.cfg.ID].repeatAt = afterResyncs(began)
		var at []time.Duration
		for range 10 {
			before := g.db.TableTime()
			if n.loop.tick(); g.db.TableTime() != before {
				at = append(at, time.Since(began))
			}
			time.Sleep(time.Second)
		}
		if fmt.Sprint(at) != "[2s 5s]" {
			t.Errorf("repeats after %v", at)
		}
	})
}

// Only a node that may have entries of an earlier run repeats its own after the first sync.
func TestRepeatAfterFirstSync(t *testing.T) {
	atRest(t, func(t *testing.T, n *restingNode) {
		other, g := startNodes(t, 1)[0], n.loop.gossip
		other.join(2)
		other.join(3)
		n.Join([]string{other.addr().String()})
		for i, repeats := range []bool{false, true} {
			time.Sleep(10 * time.Second)
			n.rest()
			n.join(2 + i)
			n.reconcile()
			time.Sleep(10 * time.Second)
			before := g.db.TableTime()
			if g.repeatForNewcomers(); (g.db.TableTime() != before) != repeats {
				t.Errorf("first run: %t; %d entries are repeated", g.firstRun, g.db.TableTime()-before)
			}
			g.firstRun = false
		}
		if rtt := n.RoundTrips()[other.addr()]; rtt != 2*simLatency || len(n.loop.reached) != 1 {
			t.Errorf("the round trip is %v; the loop got %d signals of the first answer", rtt, len(n.loop.reached))
		}
	})
}

func TestKeysAreRotatedOnce(t *testing.T) {
	atRest(t, func(t *testing.T, n *restingNode) {
		n.SetKeys(testKeys(2, 3, 4))
		n.rest()
		if n.rest(); strings.Count(n.log.String(), "keys rotated") != 1 {
			t.Errorf("log: %s", n.log.String())
		}
	})
}
