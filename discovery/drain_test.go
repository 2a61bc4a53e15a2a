package discovery

import (
	"context"
	"errors"
	"iter"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ovnd/ovnd/discovery/records"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// follow makes a node apply each version after a delay, until the test ends.
func follow(n *testNode, after time.Duration) {
	changes, cancel := n.store.Subscribe()
	n.t.Cleanup(cancel)
	go func() {
		for id := range changes {
			if snap := n.store.Load(id); snap != nil {
				time.Sleep(after)
				n.Applied(id, snap.Version)
			}
		}
	}()
}

// draining calls n.Drain for its endpoint and returns the time that it took.
func draining(ctx context.Context, t *testing.T, n *testNode, host int) (time.Duration, error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(ctx, testTimeout)
	defer cancel()
	start := time.Now()
	err := n.Drain(ctx, testNet(0).ID, testEP(0, host).ID)
	took := time.Since(start)
	t.Logf("drained after %s: %v", took.Round(time.Millisecond), err)
	return took, err
}

// threeOnNetwork starts three nodes with endpoints 1 to 3. It returns when all
// nodes know all names.
func threeOnNetwork(t *testing.T) []*testNode {
	t.Helper()
	nodes := startNodes(t, 3)
	for i, n := range nodes {
		n.join(0)
		n.add(0, i+1)
	}
	for _, n := range nodes {
		for host := 1; host <= 3; host++ {
			n.waitNamed(0, host)
		}
	}
	return nodes
}

// waitSpeakers waits until n has records of this number of other nodes.
func (n *testNode) waitSpeakers(count int) {
	n.t.Helper()
	eventually.True(n.t, "records of the other nodes", func() bool {
		n.mu.Lock()
		defer n.mu.Unlock()
		return len(n.networks[testNet(0).ID].acks.others) == count
	})
}

// nobodyDrains reports whether none of the other nodes announces a draining
// endpoint.
func (n *testNode) nobodyDrains() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, draining := range n.networks[testNet(0).ID].acks.others {
		if len(draining) > 0 {
			return false
		}
	}
	return true
}

// drainsWithin sets how long Drain waits for nodes that never acknowledge, and for
// nodes that do not answer. Use an hour if Drain must end for another reason.
func (n *testNode) drainsWithin(silent, drain time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.silentFor, n.drainFor = silent, drain
}

// Drain returns when the other nodes have applied that the endpoint gets no new
// connections.
func TestDrain(t *testing.T) { inVirtualTime(t, testDrain) }

func testDrain(t *testing.T) {
	nodes := threeOnNetwork(t)
	for _, n := range nodes {
		follow(n, 10*time.Millisecond)
	}
	nodes[0].waitSpeakers(2)
	nodes[0].drainsWithin(time.Hour, time.Hour)
	for round := range 3 {
		if round > 0 {
			nodes[0].add(0, 1)
			eventually.True(t, "back in use everywhere", nodes[0].nobodyDrains)
		}
		if _, err := draining(t.Context(), t, nodes[0], 1); err != nil {
			t.Fatal(err)
		}
		for i, n := range nodes {
			if !n.find(0, 1).Disabled {
				t.Errorf("node %d may still select the endpoint", i)
			}
		}
	}
}

// After Drain, an endpoint's node knows whether another node has named the endpoint in a DNS answer that is still valid.
func TestDrainLearnsOfCachedAnswers(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		const expired, named, unnamed = 1, 10, 11
		nodes := threeOnNetwork(t)
		for _, n := range nodes {
			follow(n, 0)
		}
		for _, host := range []int{named, unnamed} {
			nodes[0].add(0, host)
			nodes[2].waitNamed(0, host)
		}
		nodes[0].waitSpeakers(2)
		answers := func(n *testNode) *directory.Answers { return n.store.Load(testNet(0).ID).Answers }
		answers(nodes[2]).Note(nodes[2].find(0, expired))
		time.Sleep(directory.AnswerLife)
		answers(nodes[2]).Note(nodes[2].find(0, named))
		for _, host := range []int{expired, named, unnamed} {
			_, err := draining(t.Context(), t, nodes[0], host)
			if got := answers(nodes[0]).IsCached(testEP(0, host).ID); got != (host == named) || err != nil {
				t.Errorf("endpoint %d is cached: %t, %v", host, got, err)
			}
		}
	})
}

// Any number of endpoints may drain at once, far more than one record lists, and for longer
// than the time that a node has for an acknowledgement.
func TestDrainMany(t *testing.T) { inVirtualTime(t, testDrainMany) }

func testDrainMany(t *testing.T) {
	const first, count = 10, maxDraining + maxListed
	nodes := startNodes(t, 3)
	nodes[0].join(0)
	for host := first; host < first+count; host++ {
		nodes[0].add(0, host)
	}
	for _, n := range nodes {
		n.join(0)
		follow(n, 0)
	}
	nodes[0].waitSpeakers(2)
	var all sync.WaitGroup
	began := time.Now()
	for host := first; host < first+count; host++ {
		all.Go(func() {
			if err := nodes[0].Drain(t.Context(), testNet(0).ID, testEP(0, host).ID); err != nil {
				t.Errorf("endpoint %d: %v", host, err)
			}
			for i, n := range nodes {
				if ep := n.find(0, host); ep == nil || !ep.Disabled {
					t.Errorf("node %d does not know that endpoint %d drains", i, host)
				}
			}
		})
	}
	all.Wait()
	t.Logf("%d endpoints drained in %s", count, time.Since(began).Round(time.Millisecond))
}

// Drain names a node that does not acknowledge.
func TestDrainTimeout(t *testing.T) { inVirtualTime(t, testDrainTimeout) }

func testDrainTimeout(t *testing.T) {
	nodes := threeOnNetwork(t)
	nodes[0].waitSpeakers(2)
	nodes[0].drainsWithin(0, 100*time.Millisecond)
	if _, err := draining(t.Context(), t, nodes[0], 1); err == nil || !strings.Contains(err.Error(), nodes[2].Status().Name) {
		t.Errorf("error %v does not name %s", err, nodes[2].Status().Name)
	}
}

// Endpoints that do not fit into the record take turns, new ones first. Older nodes accept
// each record.
func TestAckTurns(t *testing.T) {
	var a acks
	for id := range uint64(3 * maxListed) {
		a.applied = append(a.applied, id)
	}
	now, seen := time.Now(), make(map[uint64]bool)
	for turn := range 3 {
		if !a.list(now) || a.list(now.Add(turnDuration/2)) {
			t.Fatalf("turn %d: the record must change once", turn)
		}
		record, err := appliedRecord(a.listed)
		if err != nil {
			t.Fatal(err)
		}
		listed, err := parseApplied(record)
		if err != nil {
			t.Fatal(err)
		}
		for _, id := range listed.Draining {
			seen[id] = true
		}
		now = now.Add(turnDuration)
	}
	if len(seen) != len(a.applied) {
		t.Errorf("%d of %d endpoints were listed", len(seen), len(a.applied))
	}
	const newcomer = 1 << 40
	a.applied = append(a.applied, newcomer)
	if a.list(now); !slices.Contains(a.listed, newcomer) {
		t.Error("a new endpoint does not get the next turn")
	}
	a.applied = nil
	if !a.list(now) || len(a.listed)+len(a.lastTurn) != 0 {
		t.Errorf("nothing drains, but %d are listed and %d remembered", len(a.listed), len(a.lastTurn))
	}
}

// Drain waits for a node that applies versions slowly.
func TestDrainWaits(t *testing.T) { inVirtualTime(t, testDrainWaits) }

func testDrainWaits(t *testing.T) {
	nodes := threeOnNetwork(t)
	follow(nodes[0], 0)
	follow(nodes[1], 0)
	nodes[0].waitSpeakers(2)
	nodes[0].drainsWithin(0, time.Hour)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
	defer cancel()
	if took, err := draining(ctx, t, nodes[0], 1); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("Drain did not wait for a node that has not applied the version: %v after %s", err, took)
	}
	if !nodes[0].find(0, 1).Disabled {
		t.Error("endpoint is not draining")
	}
	follow(nodes[2], 0)
	if _, err := draining(t.Context(), t, nodes[0], 1); err != nil {
		t.Error(err)
	}
}

// Drain returns testTimeout if there is no other node on the network, or one that never
// acknowledges, like Docker's, or one that leaves in the meantime.
func TestDrainWithoutAnswers(t *testing.T) { inVirtualTime(t, testDrainWithoutAnswers) }

func testDrainWithoutAnswers(t *testing.T) {
	alone := startNodes(t, 1)[0]
	alone.join(0)
	alone.add(0, 1)
	alone.drainsWithin(time.Hour, time.Hour)
	if took, err := draining(t.Context(), t, alone, 1); err != nil {
		t.Errorf("without other nodes: %v after %s", err, took)
	}

	silent := silentNode(t, alone)
	eventually.True(t, "the silent node on the network", func() bool {
		return len(alone.store.Load(testNet(0).ID).Peers) == 2 && len(silent.nodesOf(testNet(0).ID)) == 2
	})
	alone.drainsWithin(silentTimeout, time.Hour)
	took, err := draining(t.Context(), t, alone, 1)
	if err != nil || took < silentTimeout {
		t.Errorf("with a node that never acknowledges: %v after %s, want about %s", err, took, silentTimeout)
	}

	nodes := threeOnNetwork(t)
	follow(nodes[1], 0)
	nodes[0].waitSpeakers(2)
	nodes[0].drainsWithin(time.Hour, time.Hour)
	time.AfterFunc(100*time.Millisecond, func() { nodes[2].LeaveNetwork(testNet(0).ID) })
	if took, err := draining(t.Context(), t, nodes[0], 1); err != nil {
		t.Errorf("with a node that leaves: %v after %s", err, took)
	}
}

// silentNode starts a node that gossips on network 0 like Docker's nodes and has
// joined n.
func silentNode(t *testing.T, n *testNode) *gossip {
	t.Helper()
	addr := freshAddr()
	ring, err := gossipKeys(testKeys(1, 2, 3))
	if err != nil {
		t.Fatal(err)
	}
	g, err := startGossip(&Config{BindAddr: addr, AdvertiseAddr: addr, Port: DefaultPort, Log: n.cfg.Log, listen: transportOf(t)}, directory.NewName(), ring)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { g.close() })
	if err := g.join([]string{n.addr().String()}, DefaultPort, testTimeout); err != nil {
		t.Fatal(err)
	}
	if !g.apply(map[string]map[string]entry{testNet(0).ID: {}}) {
		t.Fatal("cannot join the network")
	}
	return g
}

func TestDrainRefuses(t *testing.T) {
	n := startNode(t, freshAddr(), t.TempDir())
	if n.Drain(t.Context(), "nowhere", "x") == nil {
		t.Error("Drain accepted a network that was not joined")
	}
	n.join(0)
	if n.Drain(t.Context(), testNet(0).ID, "x") == nil {
		t.Error("Drain accepted an endpoint of another node")
	}
}

// A node acknowledges the draining endpoints of the newest version that it has
// applied.
func TestAcks(t *testing.T) {
	disabled := func(draining ...string) iter.Seq[*directory.Endpoint] {
		var eps []*directory.Endpoint
		for i, id := range draining {
			ep := testEP(0, i+1)
			ep.ID, ep.Disabled, ep.NodeID = id, true, "other"
			eps = append(eps, &ep)
		}
		own := testEP(0, 1000)
		own.Disabled, own.NodeID = true, "self"
		return slices.Values(append(eps, &own))
	}
	var a acks
	for v, draining := range [][]string{nil, {"a"}, {"a"}, {"a", "b"}, nil} {
		a.note(uint64(v+1), disabled(draining...), "self")
	}
	want := func(ids ...string) (set []uint64) {
		for _, id := range ids {
			set = append(set, drainID(id))
		}
		slices.Sort(set)
		return set
	}
	for _, step := range []struct {
		version uint64
		changed bool
		want    []uint64
	}{{1, false, nil}, {3, true, want("a")}, {4, true, want("a", "b")}, {4, false, want("a", "b")}, {9, true, want()}} {
		if changed := a.apply(step.version); changed != step.changed || !slices.Equal(a.applied, step.want) {
			t.Errorf("version %d: changed %t, applied %x, want %x", step.version, changed, a.applied, step.want)
		}
	}
	for v := range uint64(10 * maxMarks) {
		a.note(100+v, disabled(testEP(0, int(v)).ID), "self")
	}
	if len(a.marks) != maxMarks {
		t.Errorf("%d versions are kept, want %d", len(a.marks), maxMarks)
	}
}

func appliedRecord(draining []uint64) ([]byte, error) {
	return (&network{acks: acks{listed: draining}, snapshotState: newSnapshotState()}).marshalApplied()
}

// FuzzAppliedRecord: an accepted record is limited and does not change when it is
// encoded again.
func FuzzAppliedRecord(f *testing.F) {
	for _, set := range [][]uint64{nil, {drainID("a")}, make([]uint64, maxDraining)} {
		b, err := appliedRecord(set)
		if err != nil || len(b) == 0 || len(b) > 1200 {
			f.Fatalf("%d endpoints: %d bytes, %v", len(set), len(b), err)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		r, err := parseApplied(b)
		if err != nil {
			return
		}
		new(groups).learn("node", r)
		set := r.Draining
		if len(set) > maxDraining {
			t.Fatalf("accepted %d endpoints", len(set))
		}
		again, err := appliedRecord(set)
		if err != nil {
			t.Fatal(err)
		}
		if m, err := parseApplied(again); err != nil || !reflect.DeepEqual(m.Draining, set) {
			t.Fatalf("%x became %x, %v", set, m, err)
		}
	})
}

func TestDrainWaitsForItsOwnNode(t *testing.T) {
	atRest(t, func(t *testing.T, n *restingNode) {
		id, began := n.plain.cfg.ID, time.Now()
		n.Applied(id, 1)
		wantError(t, n.Drain(t.Context(), id, testEP(1, 1).ID), "no acknowledgement from "+n.Name())
		if time.Since(began) != drainTimeout || len(n.plain.acks.drains) > 0 {
			t.Errorf("after %v, %d drains are left", time.Since(began), len(n.plain.acks.drains))
		}
		time.AfterFunc(time.Second, func() { n.LeaveNetwork(id) })
		if err := n.Drain(t.Context(), id, testEP(1, 1).ID); err != nil {
			t.Errorf("on a network that is left: %v", err)
		}
	})
}

func TestDrainCountsFromAnEmptyQueue(t *testing.T) {
	atRest(t, func(t *testing.T, n *restingNode) {
		for host := 2; host < 20; host++ {
			n.add(1, host)
		}
		n.reconcile()
		w, _ := n.beginDrain(n.plain.cfg.ID, testEP(1, 1).ID)
		earlier := time.Until(w.sent)
		n.reconcile()
		n.reconcile()
		if own := time.Until(w.sent) - earlier; earlier < time.Second || earlier > 2*time.Second || own <= 0 || own > earlier/20 {
			t.Errorf("some 40 earlier records take %v, and that of the drain %v", earlier, own)
		}
		n.plain.acks.learn("node", &records.AppliedRecord{Draining: []uint64{w.id}})
		progress := n.plain.acks.progress["node"]
		second, _ := n.beginDrain(n.plain.cfg.ID, testEP(1, 1).ID)
		if n.plain.acks.learn("node", nil); progress.IsZero() || !second.acked["node"] || len(n.plain.acks.progress) > 0 {
			t.Errorf("progress at %v, left %v; a second call has %v", progress, n.plain.acks.progress, second.acked)
		}
	})
}
