//go:build !race

package discovery

import (
	"context"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/ovnd/ovnd/discovery/records"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

func testGroups(count int) (list []netip.Addr) {
	for i := range count {
		list = append(list, netip.AddrFrom4([4]byte{239, 0, byte(i >> 8), byte(i)}))
	}
	return list
}

// A node's groups reach the snapshots of others. One that lists none, or too many, may have joined any.
func TestGroupsInRecord(t *testing.T) {
	const name = "ovndbbbbbbbb"
	n, other := newTestNetwork(t), newTestNetwork(t)
	n.opts.Multicast, other.opts.Multicast = true, true
	other.acks.listed = make([]uint64, maxListed)
	for _, count := range []int{0, 1, maxGroups, maxGroups + 1, 2} {
		other.groups.own = testGroups(count)
		record, _ := other.marshalApplied()
		changed, err := n.learn(appliedTable, name, record)
		again, _ := n.learn(appliedTable, name, record)
		if !changed || again || err != nil || len(record) > 1200 {
			t.Errorf("%d groups in %d bytes: changed %t, and again %t, %v", count, len(record), changed, again, err)
		}
		snap, _ := n.snapshot(1)
		if got, listed := snap.Groups[name]; listed != (count <= maxGroups) || listed && !slices.Equal(got, other.groups.own) {
			t.Errorf("%d groups became %v, listed %t", count, got, listed)
		}
	}
	for _, groups := range [][]byte{{239, 0, 0}, {239, 0, 0, 1, 239, 0, 0, 1}, make([]byte, 4*maxGroups+4)} {
		record, _ := proto.Marshal(&records.AppliedRecord{Present: true, ListsGroups: true, Groups: groups})
		_, err := n.learn(appliedTable, name, record)
		if snap, _ := n.snapshot(1); err == nil || len(snap.Groups) > 0 {
			t.Errorf("groups %.12x: %v, %v", groups, snap.Groups, err)
		}
	}
}

// Groups add nothing to the gossip of an idle network, and joining one costs no more than an endpoint does.
func TestGroupsAtScale(t *testing.T) {
	size := 16
	if tier.Soaking() {
		size = 100
	}
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(context.Background())
		s, id := &simSwarm{t: t, ctx: ctx, ca: newTestSwarm(t)}, testNet(0).ID
		defer time.Sleep(time.Hour) // as in TestScale
		defer s.running.Wait()
		defer cancel()
		defer s.net.ports.Clear()
		for range size {
			s.join()
			time.Sleep(200 * time.Millisecond)
		}
		s.awaitAgreement()
		idle := func() float64 {
			time.Sleep(3 * time.Minute)
			_, bytes, _ := s.cost(func() { time.Sleep(2 * time.Minute) })
			return bytes / 120
		}
		without := idle()
		cfg := testNet(0)
		cfg.Options = map[string]string{directory.OptionEncrypted: "", directory.OptionMulticast: "true"}
		for _, n := range s.nodes {
			s.check(n.JoinNetwork(cfg))
			n.SetGroups(id, testGroups(8))
		}
		with := idle()
		t.Logf("%d idle nodes, for each: %.0f B/s without multicast, %.0f B/s with eight groups", size, without, with)
		if with > 1.1*without {
			t.Error("idle gossip has grown")
		}

		last := s.nodes[size-1]
		join := s.medianChange(func(i int) { last.SetGroups(id, testGroups(9+i)) },
			func(i int, snap *directory.Snapshot) bool { return len(snap.Groups[last.Name()]) == 9+i })
		endpoint := s.medianChange(func(i int) { s.check(last.AddEndpoint(id, testEP(0, 1000+i))) },
			func(i int, snap *directory.Snapshot) bool { return snap.Endpoints.At(testEP(0, 1000+i).Addr) != nil })
		t.Logf("for each node, a join: %+v, an endpoint: %+v", join, endpoint)
		if join.bytes > endpoint.bytes || join.snapshots > endpoint.snapshots+0.5 || join.took > time.Second {
			t.Error("a join costs more than an endpoint, or takes more than a second")
		}
	})
}

// medianChange returns the median cost of some changes of the last node. has reports whether a snapshot has change i.
func (s *simSwarm) medianChange(change func(i int), has func(i int, snap *directory.Snapshot) bool) joinCost {
	costs := make([]joinCost, 5)
	for i := range costs {
		c := &costs[i]
		c.packets, c.bytes, c.snapshots = s.cost(func() {
			change(i)
			lacks := func(n *testNode) bool { return !has(i, n.store.Load(testNet(0).ID)) }
			for ; slices.ContainsFunc(s.nodes[:len(s.nodes)-1], lacks) && c.took < time.Minute; c.took += 10 * time.Millisecond {
				time.Sleep(10 * time.Millisecond)
			}
			time.Sleep(8*time.Second - c.took)
		})
	}
	slices.SortFunc(costs, func(a, b joinCost) int { return int(a.bytes - b.bytes) })
	return costs[len(costs)/2]
}
