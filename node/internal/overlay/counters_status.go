package overlay

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/server/swarmbackend"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/netstack"
)

// AddCounters adds the counters of networks, services and peers to c. tasks describes the
// tasks of this node by the counters of their ports.
func (m *Membership) AddCounters(c *types.Counters, tasks func(dataplane.Stats) []types.TaskCounters) {
	hostnames := m.Hostnames()
	stats := m.addSwitchCounters(c, tasks, hostnames)
	c.Peers = m.peerCounters(stats, m.disc.RoundTrips(), hostnames)
	c.Warnings, c.Relay = m.Warnings(), m.relayState(hostnames)
	c.Faults = m.faults.List()
}

// addSwitchCounters adds the counters of tasks, services and networks, and returns those of the switch.
func (m *Membership) addSwitchCounters(c *types.Counters, tasks func(dataplane.Stats) []types.TaskCounters, hostnames map[netip.Addr]string) dataplane.Stats {
	stats := m.sw.Stats()
	c.Drops, c.ReceiveOverflow = stats.Total.Drops, stats.ReceiveOverflow
	m.addDrops(c.Drops, stats)
	c.Tasks = tasks(stats)
	c.Services = m.serviceCounters(hostnames, c.Tasks)
	c.Networks = networkCounters(stats, c.Services, m.bridge.Stats())
	return stats
}

// Hostnames returns the host names of the swarm's nodes by address. A worker knows those
// of the nodes on its networks, except for Docker's nodes.
func (m *Membership) Hostnames() map[netip.Addr]string {
	names := make(map[netip.Addr]string)
	if m.overlay.Swarm.HasLeader() { // only on a manager; without a leader the request would wait for 20 s
		nodes, _ := m.overlay.Swarm.GetNodes(swarmbackend.NodeListOptions{})
		addListedHostnames(names, nodes)
	}
	maps.Copy(names, m.announcedHostnames())
	return names
}

// announcedHostnames returns the host names that gossip knows, and this node's.
func (m *Membership) announcedHostnames() map[netip.Addr]string {
	names := make(map[netip.Addr]string)
	for _, snap := range m.store.Networks() {
		maps.Copy(names, snap.Hostnames())
	}
	_, advertise, _ := m.overlay.Swarm.Addrs()
	names[advertise.Addr()] = m.hostname
	names[m.vtep] = m.hostname
	return names
}

// addListedHostnames adds the host names in a manager's list of nodes. A node's address
// there is the source of its connection, so a node behind NAT may have that of another
// node. An address that a manager advertises is that manager's.
func addListedHostnames(names map[netip.Addr]string, nodes []swarm.Node) {
	for i := range nodes {
		name := directory.CleanHostname(nodes[i].Description.Hostname)
		names[encap.NodeAddr(nodes[i].ID)] = name
		addr, err := netip.ParseAddr(nodes[i].Status.Addr)
		preferred := names[addr] == "" || nodes[i].ManagerStatus != nil
		if err == nil && preferred {
			names[addr] = name
		}
	}
}

// TrafficOf converts the data plane's counts of both directions.
func TrafficOf(in, out dataplane.Count) types.Traffic {
	return types.Traffic{RxPackets: in.Packets, RxBytes: in.Bytes, TxPackets: out.Packets, TxBytes: out.Bytes}
}

// AddTraffic adds t to a sum.
func AddTraffic(to *types.Traffic, t types.Traffic) {
	to.RxPackets += t.RxPackets
	to.RxBytes += t.RxBytes
	to.TxPackets += t.TxPackets
	to.TxBytes += t.TxBytes
}

func networkCounters(stats dataplane.Stats, services []types.ServiceCounters, outside netstack.EgressStats) []types.NetworkCounters {
	list := make([]types.NetworkCounters, 0, len(stats.Networks))
	for _, s := range stats.Networks {
		l := uplinkAsWire(s, stats.Ports)
		c := types.NetworkCounters{
			ID: s.ID, Name: s.Name, Drops: l.Drops,
			Traffic: TrafficOf(l.PortOut, l.PortIn), Wire: TrafficOf(l.WireIn, l.WireOut),
		}
		for i := range services {
			if services[i].Network == s.Name {
				c.Connections += services[i].Connections
			}
		}
		if s.ID == BridgeID {
			c.Connections = outside.Active + outside.ActiveFlows
		}
		list = append(list, c)
	}
	return list
}

// serviceCounters describes the services that this node balances. tasks are those of
// this node.
func (n *networks) serviceCounters(hostnames map[netip.Addr]string, tasks []types.TaskCounters) []types.ServiceCounters {
	list := []types.ServiceCounters{}
	n.mu.Lock()
	for id, j := range n.joined {
		snap := n.store.Load(id)
		if j.balancer == nil || snap == nil {
			continue
		}
		for _, s := range j.balancer.Stats().Services {
			c := serviceCounters(snap, s, hostnames)
			c.Traffic = serviceTraffic(s.ID, id, tasks)
			list = append(list, c)
		}
	}
	n.mu.Unlock()
	sortServices(list)
	return list
}

func sortServices(list []types.ServiceCounters) {
	slices.SortFunc(list, func(a, b types.ServiceCounters) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Network, b.Network))
	})
}

func serviceCounters(snap *directory.Snapshot, s netstack.ServiceStats, hostnames map[netip.Addr]string) types.ServiceCounters {
	c := types.ServiceCounters{
		ID: s.ID, Name: s.Name, Network: snap.Name, VIP: s.VIP,
		Opened: s.Connections, Failed: s.Failures, Backends: make([]types.BackendCounters, 0, len(s.Backends)),
	}
	for _, b := range s.Backends {
		backend := types.BackendCounters{
			Name: b.Name, Address: b.Addr, Draining: b.Draining, Connections: b.Active, RoundTrip: b.RoundTrip.Seconds(),
		}
		if ep := snap.Endpoints.At(b.Addr); ep != nil {
			backend.IP, backend.Node = ep.VTEP, hostnames[ep.VTEP]
		}
		c.Connections += b.Active
		r := backend.RoundTrip
		shortest := c.RoundTrip == 0 || r < c.RoundTrip
		if r > 0 && shortest {
			c.RoundTrip = r
		}
		c.Backends = append(c.Backends, backend)
	}
	return c
}

// serviceTraffic sums up the traffic of a service's tasks on a network.
func serviceTraffic(service, network string, tasks []types.TaskCounters) (sum types.Traffic) {
	for i := range tasks {
		if tasks[i].ServiceID != service {
			continue
		}
		for _, nw := range tasks[i].Networks {
			if nw.ID == network {
				AddTraffic(&sum, nw.Traffic)
			}
		}
	}
	return sum
}

func (m *Membership) peerCounters(stats dataplane.Stats, roundTrips map[netip.Addr]time.Duration, hostnames map[netip.Addr]string) []types.PeerCounters {
	list := make([]types.PeerCounters, 0, len(stats.Peers))
	for _, p := range stats.Peers {
		if p.VTEP == m.vtep {
			continue
		}
		c := types.PeerCounters{
			IP: p.VTEP, Hostname: hostnames[p.VTEP], Networks: []string{},
			Traffic: TrafficOf(p.In, p.Out), RoundTrip: roundTrips[p.VTEP].Seconds(), Packets: m.Packets("", p.VTEP),
		}
		if path, trip := m.PathTo(p.VTEP, hostnames); path != "" {
			c.Path, c.RoundTrip = path, trip
		}
		for _, snap := range m.store.Networks() {
			if _, on := snap.Peers[p.VTEP]; on {
				c.Networks = append(c.Networks, snap.Name)
			}
			for id, identity := range snap.Identities {
				if identity.VTEP == p.VTEP {
					c.NodeID = id
				}
			}
		}
		slices.Sort(c.Networks)
		list = append(list, c)
	}
	return list
}

// isUplink reports whether a port of the switch is a guest's uplink: no other port is without an address.
func isUplink(p dataplane.PortStats) bool { return len(p.Addrs) == 0 }

// uplinkAsWire returns the ledger of a network, with the packets of its uplink counted as those to
// and from other machines.
func uplinkAsWire(s dataplane.NetworkStats, ports []dataplane.PortStats) dataplane.Ledger {
	l := s.Ledger
	move := func(from, to *dataplane.Count, c dataplane.Count) {
		from.Packets -= min(c.Packets, from.Packets) // the counters are not read at one instant
		from.Bytes -= min(c.Bytes, from.Bytes)
		*to = c
	}
	for _, p := range ports {
		if p.NetworkID == s.ID && isUplink(p) {
			move(&l.PortOut, &l.WireOut, p.In)
			move(&l.PortIn, &l.WireIn, p.Out)
		}
	}
	return l
}
