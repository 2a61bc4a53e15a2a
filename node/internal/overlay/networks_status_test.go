package overlay

import (
	"net/netip"
	"testing"
	"time"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/netstack"
)

func TestStatusAndCountersOfService(t *testing.T) {
	n := newNode(t, "a").start().balance(2, secretNet, plainNet)
	n.web(secretNet, 12)
	n.web(plainNet, 11)
	must(n.Acquire(ingressNet)) // without a balancer
	echo(t, n.client(plainNet, 10).DialContext, on(plainNet, vipHost), 80)
	eventually.True(t, "both balancers know the service", func() bool { return len(n.status().Services) == 2 })
	n.o.ProxyDrops.Add(drops.Oversize, 3)

	st := n.status()
	var ports []string
	for _, p := range st.Ports {
		ports = append(ports, p.Name+"@"+p.Network)
	}
	prints(t, "ports", "[client@plain gateway@ lb-plain@plain lb-secret@secret web.11@plain web.12@secret] 02:42:0a:00:01:0a", ports, st.Ports[0].MacAddress)
	nw := st.Networks[1]
	prints(t, "network", "plain 4097 [10.0.1.0/24] 3 2 true", nw.Name, nw.VNI, nw.Subnets, nw.Endpoints, nw.LocalEndpoints, nw.Drops != nil)
	s, b := st.Services[0], st.Services[0].Backends[0]
	prints(t, "service", "web plain 10.0.1.100 proxy web.11 1", s.Name, s.Network, s.VIP, s.Way, b.Name, b.Active)
	prints(t, "drops, ledger, flows, relay", "3 true true []", st.Drops[drops.Oversize.String()], st.Ledger.Sent > 0, st.Flows.Limit > 0, st.Relay.Via)

	traffic := types.Traffic{RxPackets: 1, RxBytes: 2, TxPackets: 3, TxBytes: 4}
	nets := []types.TaskNetCounters{{ID: plainNet.ID, Traffic: traffic}, {ID: "other", RxBytes: 99}}
	var c types.Counters
	n.AddCounters(&c, func(dataplane.Stats) []types.TaskCounters {
		return []types.TaskCounters{{ServiceID: "web", Networks: nets}, {ServiceID: "web", Networks: nets}, {ServiceID: "db", Networks: nets}}
	})
	sc := c.Services[0]
	equal(t, "traffic", sc.Traffic, types.Traffic{RxPackets: 2, RxBytes: 4, TxPackets: 6, TxBytes: 8})
	prints(t, "service's counters", "plain 1 web.11 a", sc.Network, sc.Connections, sc.Backends[0].Name, sc.Backends[0].Node)
	connections := map[string]int{}
	for _, nw := range c.Networks {
		connections[nw.Name] = nw.Connections
	}
	equal(t, "connections", connections, map[string]int{BridgeID: 0, "ingress": 0, "plain": 1, "secret": 0})
	prints(t, "drops and relay", "3 map[]", c.Drops[drops.Oversize.String()], c.Relay.Drops)
}

// The switch has counted a stack's drops as delivered, and has never seen those of its socket.
func TestLedgerHasDropsOutsideSwitch(t *testing.T) {
	m := &Membership{networks: &networks{drops: new(drops.Counters)}, overlay: new(Overlay)}
	m.drops.Add(drops.PortClosed, 2)
	ten, reasons := dataplane.Count{Packets: 10}, map[string]uint64{}
	got := m.addDrops(reasons, dataplane.Stats{Total: dataplane.Ledger{PortIn: ten, PortOut: ten}, ReceiveOverflow: 5})
	equal(t, "ledger", got, types.Ledger{Sent: 15, Delivered: 8, Dropped: 7})
	equal(t, "reasons", reasons, map[string]uint64{drops.PortClosed.String(): 2, drops.SocketOverflow.String(): 5})
}

func TestUplinkCountsAsWire(t *testing.T) {
	count := func(n uint64) dataplane.Count { return dataplane.Count{Packets: n, Bytes: 100 * n} }
	got := networkCounters(dataplane.Stats{
		Networks: []dataplane.NetworkStats{{ID: "n", Ledger: dataplane.Ledger{PortIn: count(10), PortOut: count(20)}}, {ID: BridgeID}},
		Ports:    []dataplane.PortStats{{NetworkID: "n", In: count(3), Out: count(11)}, {NetworkID: "n", Addrs: []netip.Addr{loopback}, In: count(1)}},
	}, nil, netstack.EgressStats{Active: 1, ActiveFlows: 2})
	equal(t, "tasks", got[0].Traffic, TrafficOf(count(17), count(0)))
	equal(t, "wire", got[0].Wire, TrafficOf(count(11), count(3)))
	equal(t, "connections to the outside", got[1].Connections, 3)
}

func TestServiceHasShortestRoundTrip(t *testing.T) {
	s := netstack.ServiceStats{Backends: []netstack.BackendStats{{RoundTrip: 2 * time.Second}, {RoundTrip: time.Second}, {}, {RoundTrip: 3 * time.Second}}}
	equal(t, "seconds", serviceCounters(new(directory.Snapshot), s, nil).RoundTrip, 1)
}

func TestSharedAddressIsNamedAfterManager(t *testing.T) {
	n := newNode(t, "a")
	want := map[netip.Addr]string{n.addr: "a", loopback: "manager"}
	for _, name := range []string{"first", "manager", "last"} {
		listed := swarm.Node{ID: name, Description: swarm.NodeDescription{Hostname: name}, Status: swarm.NodeStatus{Addr: "127.0.0.1"}}
		if name == "manager" {
			listed.ManagerStatus = new(swarm.ManagerStatus)
		}
		n.control.state.nodes, want[encap.NodeAddr(name)] = append(n.control.state.nodes, listed), name
	}
	equal(t, "names", n.start().Hostnames(), want)
}

// A node's endpoints can arrive on a network before gossip lists that node as a member there.
func TestPeerKeepsNameOnNewNetwork(t *testing.T) {
	n := newNode(t, "a").start()
	check(t, n.directory.Stop(dataplaneTimeout)) // the test takes its place
	for id, name := range map[string]string{"first": "", "second": "ovndpeer0001", "third": ""} {
		n.store.Publish(&directory.Snapshot{ID: id, Name: id, Peers: map[netip.Addr]string{peerAt(1): name}})
	}
	equal(t, "name", n.status().Peers[0].Name, "ovndpeer0001")
}
