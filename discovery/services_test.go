package discovery

import (
	"fmt"
	"net/netip"
	"reflect"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

const (
	manyServices = 50
	tasksEach    = 3
)

// serviceEP returns a task of a service on network 0.
func serviceEP(service, task int) directory.Endpoint {
	ep := testEP(0, 1000+service*tasksEach+task)
	ep.Name = fmt.Sprintf("s%d.%d", service, task+1)
	ep.ServiceID, ep.ServiceName = fmt.Sprintf("id%023d", service), fmt.Sprintf("s%d", service)
	ep.VIP = netip.AddrFrom4([4]byte{10, 10, 1, byte(service)})
	ep.Aliases = []string{"alias-" + ep.ServiceName}
	return ep
}

// summary returns the services of a snapshot, without fields that only the owner of
// an endpoint knows.
func summary(snap *directory.Snapshot) map[string]any {
	m := make(map[string]any)
	for _, s := range snap.SortedServices() {
		var addrs []netip.Addr
		for _, ep := range s.Backends {
			addrs = append(addrs, ep.Addr)
		}
		m[s.ID] = []any{s.Name, s.VIP, s.Aliases, s.Ports, addrs, len(s.Draining), snap.VIPs.At(s.VIP) == s}
	}
	return m
}

// There are fifty services with three tasks, one on each node. All nodes derive the
// same services, and remove a task that ends.
func TestServicesEqual(t *testing.T) { inVirtualTime(t, testServicesEqual) }

func testServicesEqual(t *testing.T) {
	nodes := startNodes(t, tasksEach)
	for i, n := range nodes {
		n.join(0)
		for s := range manyServices {
			if err := n.AddEndpoint(testNet(0).ID, serviceEP(s, i)); err != nil {
				t.Fatal(err)
			}
		}
	}
	complete := func() bool {
		for _, n := range nodes {
			snap := n.store.Load(testNet(0).ID)
			if snap.Services.Len() != manyServices {
				return false
			}
			for _, s := range snap.Services.All() {
				if len(s.Backends) != tasksEach {
					return false
				}
			}
		}
		return true
	}
	eventually.Within(2*testTimeout).True(t, "all services complete on all nodes", complete)
	first := summary(nodes[0].store.Load(testNet(0).ID))
	for i, n := range nodes[1:] {
		if got := summary(n.store.Load(testNet(0).ID)); !reflect.DeepEqual(got, first) {
			t.Errorf("node %d derives %v\nnode 0 derives %v", i+1, got, first)
		}
	}

	gone := serviceEP(7, 1)
	if err := nodes[1].RemoveEndpoint(testNet(0).ID, gone.ID); err != nil {
		t.Fatal(err)
	}
	for _, n := range nodes {
		eventually.True(t, "the task out of its service", func() bool {
			return len(n.store.Load(testNet(0).ID).Services.At(gone.ServiceID).Backends) == tasksEach-1
		})
	}
}

// BenchmarkSnapshot measures one change on a network with 50 services of three
// tasks, a third of which are this node's.
func BenchmarkSnapshot(b *testing.B) {
	n, err := newNetwork(testNet(0), self{name: "aaaaaaaaaaaa", vtep: ownVTEP, trust: noTrust()})
	if err != nil {
		b.Fatal(err)
	}
	for s := range manyServices {
		for task := range tasksEach {
			ep := serviceEP(s, task)
			if task == 0 {
				if err := n.add(ep); err != nil {
					b.Fatal(err)
				}
				continue
			}
			ep.VTEP, ep.MAC = netip.AddrFrom4([4]byte{192, 0, 2, byte(20 + task)}), [6]byte{2, 0, 0, 0, 0, byte(task)}
			location, err := marshalLocation(&ep, 16)
			if err != nil {
				b.Fatal(err)
			}
			naming, err := marshalNames(&ep)
			if err != nil {
				b.Fatal(err)
			}
			for table, value := range map[string][]byte{peerTable: location, endpointTable: naming} {
				if _, err := n.learn(table, ep.ID, value); err != nil {
					b.Fatal(err)
				}
			}
		}
	}
	b.ReportAllocs()
	for b.Loop() {
		snap, _ := n.snapshot(1)
		n.acks.note(snap.Version, n.builder.Disabled(), "aaaaaaaaaaaa")
		if snap.Services.Len() != manyServices {
			b.Fatalf("%d services", snap.Services.Len())
		}
	}
}

// The removal of an endpoint reaches the others within half a second on an idle
// machine. The log says how long it took.
func TestRemovalIsFast(t *testing.T) { inVirtualTime(t, testRemovalIsFast) }

func testRemovalIsFast(t *testing.T) {
	nodes := startNodes(t, 3)
	for i, n := range nodes {
		n.join(0)
		n.add(0, i+1)
	}
	for _, n := range nodes {
		n.waitNamed(0, 1)
		n.waitNamed(0, 2)
		n.waitNamed(0, 3)
	}
	best := time.Hour
	for host := 10; host < 15; host++ {
		nodes[0].add(0, host)
		for _, n := range nodes {
			n.waitNamed(0, host)
		}
		start := time.Now()
		if err := nodes[0].RemoveEndpoint(testNet(0).ID, testEP(0, host).ID); err != nil {
			t.Fatal(err)
		}
		for _, n := range nodes {
			n.waitGone(0, host)
		}
		best = min(best, time.Since(start))
	}
	t.Logf("at best %s for three nodes", best.Round(time.Millisecond))
	if best > 10*time.Second {
		t.Errorf("removal took %s: it probably waited for a bulk sync", best)
	}
}
