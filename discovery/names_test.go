package discovery

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/ovnd/ovnd/discovery/records"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// publishedTask returns an endpoint of a service with this number of published
// ports.
func publishedTask(ports int, target func(i int) uint16) directory.Endpoint {
	ep := testEP(0, 9)
	ep.ServiceID, ep.ServiceName = "sid", "rtp"
	for i := range ports {
		ep.Ports = append(ep.Ports, directory.Port{Protocol: directory.UDP, Target: target(i), Published: uint16(20000 + i)})
	}
	return ep
}

func ingressNetwork(t *testing.T, name string, vtep netip.Addr) *network {
	t.Helper()
	cfg := testNet(0)
	cfg.Ingress = true
	n, err := newNetwork(cfg, self{name: name, vtep: vtep, trust: noTrust()})
	if err != nil {
		t.Fatal(err)
	}
	return n
}

// The names of an endpoint with many ports are split into parts that fit packets of
// gossip. The parts can arrive in any order, are replaced one by one, and are
// deleted.
func TestLongNamesInParts(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for what, target := range map[string]func(int) uint16{
		"a range": func(i int) uint16 { return uint16(20000 + i) },
		"chance":  func(int) uint16 { return uint16(1 + random.IntN(65535)) },
	} {
		owner := ingressNetwork(t, "aaaaaaaaaaaa", netip.MustParseAddr("192.0.2.11"))
		reader := ingressNetwork(t, "bbbbbbbbbbbb", ownVTEP)
		ep := publishedTask(directory.MaxLegacyPorts, target)
		if err := owner.add(ep); err != nil {
			t.Fatal(err)
		}
		e := owner.entries[ep.ID]
		for _, i := range random.Perm(len(e.parts)) {
			if len(e.parts[i]) > maxGossiped {
				t.Errorf("%s: part of %d bytes exceeds the limit", what, len(e.parts[i]))
			}
			learn(t, reader, partTable, partKey(ep.ID, i), e.parts[i])
		}
		learn(t, reader, peerTable, ep.ID, e.location)
		got, _ := lookup(reader)
		if got == nil || !slices.Equal(got.Ports, ep.Ports) || got.ServiceName != "rtp" || got.Disabled {
			t.Fatalf("%s: %d parts result in %+v", what, len(e.parts), got)
		}

		ep.Disabled = true
		if err := owner.add(ep); err != nil {
			t.Fatal(err)
		}
		learn(t, reader, endpointTable, ep.ID, e.naming) // arrives late, by bulk sync
		for i, part := range owner.entries[ep.ID].parts {
			if got, _ := lookup(reader); got.Disabled || len(got.Ports) != len(ep.Ports) {
				t.Errorf("%s: %d new parts of %d result in %+v", what, i, len(e.parts), got)
			}
			learn(t, reader, partTable, partKey(ep.ID, i), part)
		}
		if got, _ := lookup(reader); !got.Disabled {
			t.Errorf("%s: endpoint is not draining", what)
		}
		for _, key := range reader.keysOf(partTable, ep.ID) {
			learn(t, reader, partTable, key, nil)
		}
		learn(t, reader, endpointTable, ep.ID, nil)
		learn(t, reader, peerTable, ep.ID, nil)
		if len(reader.remote) != 0 {
			t.Errorf("%s: records left after deletion: %+v", what, reader.remote)
		}
	}
}

func TestBadParts(t *testing.T) {
	n := newTestNetwork(t)
	learn(t, n, peerTable, "id", peerRecord(t, "10.10.0.9/16", "02:42:0a:0a:00:09", "192.0.2.11"))
	for what, bad := range map[string]struct {
		key  string
		part *records.EndpointPart
	}{
		"no index":       {"id", &records.EndpointPart{Count: 1}},
		"index too high": {fmt.Sprint("id.", maxParts), &records.EndpointPart{Index: maxParts, Count: maxParts + 1}},
		"other index":    {"id.0", &records.EndpointPart{Index: 1, Count: 2}},
		"no count":       {"id.0", &records.EndpointPart{Data: []byte("x")}},
		"not compressed": {"id.0", &records.EndpointPart{Count: 1, Data: []byte("x")}},
		"other digest":   {"id.0", &records.EndpointPart{Count: 1, Data: []byte{3, 0}}}, // an empty record
	} {
		if changed, err := n.learn(partTable, bad.key, marshal(t, bad.part)); err == nil || changed {
			t.Errorf("%s: changed %v, error %v, want an error and no change", what, changed, err)
		}
	}
	if ep, _ := lookup(n); ep == nil || ep.Kind != directory.LoadBalancer {
		t.Errorf("got %+v, want the load balancer", ep)
	}
}

// The names of services, which managers publish, stay known while the managers are
// away, until another manager publishes.
func TestServiceNames(t *testing.T) {
	s, now := newServices(), time.Now()
	joined := map[string]*network{"net": nil}
	learn := func(key, manager string, r *records.ServiceRecord, present bool) {
		t.Helper()
		var value []byte
		if r != nil {
			value = marshal(t, r)
		}
		if err := s.learn(key, manager, value, present, now); err != nil {
			t.Fatal(err)
		}
	}
	check := func(what string, want ...string) {
		t.Helper()
		s.expire(false, now)
		if got := slices.Sorted(maps.Keys(s.names(joined)["net"].services)); !slices.Equal(got, want) {
			t.Errorf("%s: %q, want %q", what, got, want)
		}
	}
	on := func(name string, aliases ...string) *records.ServiceRecord {
		return &records.ServiceRecord{Name: name, Present: true, Networks: []*records.ServiceRecord_Network{{Id: "net", Aliases: aliases}, {Id: "other"}}}
	}
	learn("a.m1", "m1", on("Web", "site"), true)
	learn("b.m1", "m1", on("db"), true)
	learn("b.m1", "m1", nil, true)
	check("one was removed", "site", "web")
	learn("a.m1", "m1", nil, false)
	check("the manager is away", "site", "web")
	learn(".m2", "m2", &records.ServiceRecord{Present: true}, true)
	check("another begins", "site", "web")
	now = now.Add(handoverDelay)
	check("it has named all")
	learn("a.m2", "m2", on("web"), true)
	s.forgetAll()
	now = now.Add(handoverDelay)
	check("gossip starts again", "web")
	learn("a.m2", "m2", on("web"), true)
	learn(".m2", "m2", &records.ServiceRecord{Present: true}, true)
	learn(".m3", "m3", &records.ServiceRecord{Present: true}, true)
	learn(".m3", "m3", nil, true)
	now = now.Add(handoverDelay)
	learn("a.m2", "m2", nil, false)
	check("only a node is left that was a manager once", "web")
}

// A node quickly receives the names of an endpoint with more ports than fit a
// packet, the names of starting tasks, and services without tasks.
func TestNamesTravel(t *testing.T) { inVirtualTime(t, testNamesTravel) }

// startOnIngress starts two nodes that have joined an ingress network.
func startOnIngress(t *testing.T) ([]*testNode, NetworkConfig) {
	nodes := startNodes(t, 2)
	cfg := testNet(0)
	cfg.Ingress = true
	for _, n := range nodes {
		if err := n.JoinNetwork(cfg); err != nil {
			t.Fatal(err)
		}
	}
	return nodes, cfg
}

func testNamesTravel(t *testing.T) {
	nodes, cfg := startOnIngress(t)
	nodes[0].add(0, 1)
	nodes[1].waitNamed(0, 1) // the nodes now know each other on the network

	ep := publishedTask(500, func(i int) uint16 { return uint16(20000 + i) })
	if err := nodes[0].AddEndpoint(cfg.ID, ep); err != nil {
		t.Fatal(err)
	}
	starting := testEP(0, 10)
	starting.ServiceID, starting.ServiceName, starting.Pending = "sid2", "ring", true
	if err := nodes[0].AddEndpoint(cfg.ID, starting); err != nil {
		t.Fatal(err)
	}
	if err := nodes[0].PublishServices([]ServiceNames{{ID: "sid3", Name: "idle", Networks: map[string][]string{cfg.ID: {"lazy"}}}}); err != nil {
		t.Fatal(err)
	}
	eventually.True(t, "500 ports", func() bool { got := nodes[1].find(0, 9); return got != nil && len(got.Ports) == 500 })
	eventually.True(t, "the starting task", func() bool {
		got := nodes[1].find(0, 10)
		return got != nil && got.Pending && got.ServiceName == "ring"
	})
	eventually.True(t, "the service without tasks", func() bool {
		_, known := nodes[1].store.Load(cfg.ID).ServiceNames["lazy"]
		return known
	})
	// A bulk sync may have brought the whole record before its parts.
	eventually.True(t, "the ports from their parts", func() bool {
		nodes[1].mu.Lock()
		defer nodes[1].mu.Unlock()
		return nodes[1].networks[cfg.ID].remote[ep.ID].joined != nil
	})
}

func marshal(t *testing.T, m proto.Message) []byte {
	t.Helper()
	b, err := proto.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// Other nodes learn the ports of a task that awaits its listener, and keep them until they learn that it is ready.
func TestPortsOfStartingTask(t *testing.T) {
	for _, ports := range []int{1, directory.MaxLegacyPorts} {
		owner := ingressNetwork(t, "aaaaaaaaaaaa", netip.MustParseAddr("192.0.2.11"))
		reader := ingressNetwork(t, "bbbbbbbbbbbb", ownVTEP)
		ep := publishedTask(ports, func(int) uint16 { return 80 })
		ep.Pending, ep.PendingProtocols = true, directory.Only(directory.TCP)
		if err := owner.add(ep); err != nil {
			t.Fatal(err)
		}
		e := owner.entries[ep.ID]
		if e.naming != nil || len(e.starting) > maxGossiped {
			t.Errorf("%d ports: Docker's nodes get %d bytes, and ovnd's %d", ports, len(e.naming), len(e.starting))
		}
		reader.setMembers(map[netip.Addr]string{owner.self.vtep: owner.self.name})
		learn(t, reader, peerTable, ep.ID, e.location)
		learn(t, reader, startingTable, ep.ID, e.starting)
		if got, _ := lookup(reader); got == nil || !got.AwaitsListener() || len(got.Ports) == 0 {
			t.Errorf("%d ports: the other node has %+v", ports, got)
		}
		if !reader.delayDelete(startingTable, ep.ID, func(string) bool { return true }, nil, time.Now()) {
			t.Errorf("%d ports: they close if the deletion of this record overtakes the next record", ports)
		}
	}
}
