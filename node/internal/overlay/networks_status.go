package overlay

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/netstack"
)

// AddStatus adds the node's addresses, networks, peers and packets to its status.
func (m *Membership) AddStatus(st *types.Status, manager bool) {
	m.addAddresses(&st.Addresses, manager)
	st.Warnings, st.Relay = m.Warnings(), m.relayState(m.announcedHostnames())
	stats := m.addSwitch(st)
	m.addNetworks(st, stats)
	sessions := m.sealing.engine.Stats()
	st.Sealing = m.sealing.status(sessions)
	m.addPeers(st, stats, sessions)
	addPublished(st, m.ingress())
	st.Faults = m.faults.List()
}

// addSwitch adds packets, ports and load balancers to the status, and returns the switch's counters.
func (m *Membership) addSwitch(st *types.Status) dataplane.Stats {
	stats := m.sw.Stats()
	st.Drops = stats.Total.Drops
	st.Ledger = m.addDrops(st.Drops, stats)
	m.addPorts(st, stats)
	m.addServices(st, stats)
	return stats
}

// GossipName returns this node's name in gossip.
func (m *Membership) GossipName() string { return m.disc.Name() }

// addPublished adds the published ports that in serves to the status. in may be nil.
func addPublished(st *types.Status, in *netstack.Ingress) {
	if in == nil {
		return
	}
	for _, p := range in.Ports() {
		port := types.PublishedPort{
			Port: p.Port.Published, Protocol: p.Port.Protocol.String(), Service: p.ServiceName, Addrs: p.Addrs,
		}
		if p.Number != p.Port.Published {
			port.At = p.Number
		}
		if p.Err != nil {
			port.Error = p.Err.Error()
		}
		st.Published = append(st.Published, port)
	}
}

// ledger converts the data plane's packet totals. It leaves out packets that are
// waiting for a link address.
func ledger(l dataplane.Ledger) types.Ledger {
	return types.Ledger{
		Sent:      l.PortIn.Packets + l.WireIn.Packets + l.Originated.Packets - l.Held,
		Delivered: l.PortOut.Packets + l.WireOut.Packets + l.Consumed.Packets,
		Dropped:   l.Dropped(),
	}
}

// addDrops adds the packets that were dropped outside the switch to byReason, and returns the ledger
// with them.
func (m *Membership) addDrops(byReason map[string]uint64, stats dataplane.Stats) types.Ledger {
	l := ledger(stats.Total)
	add := func(more map[string]uint64, unseen uint64) {
		var sum uint64
		for reason, n := range more {
			byReason[reason] += n
			sum += n
		}
		l.Dropped += sum
		l.Sent += unseen
		l.Delivered -= sum - unseen // the switch had delivered them to a stack
	}
	add(m.drops.Counts())
	add(m.overlay.ProxyDrops.Counts())
	if n := stats.ReceiveOverflow; n > 0 {
		add(map[string]uint64{drops.SocketOverflow.String(): n}, n)
	}
	return l
}

func (m *Membership) addNetworks(st *types.Status, stats dataplane.Stats) {
	byNetwork := make(map[string]map[string]uint64)
	for _, s := range stats.Networks {
		byNetwork[s.ID] = s.Ledger.Drops
	}
	for _, snap := range m.store.Networks() {
		state := types.NetworkState{
			ID: snap.ID, Name: snap.Name, VNI: uint32(snap.VNI), MTU: snap.MTU,
			Encrypted: snap.Encrypted,
			Endpoints: snap.Endpoints.Len(), Peers: max(len(snap.Peers)-1, 0), Drops: byNetwork[snap.ID],
		}
		for _, sub := range snap.Subnets {
			state.Subnets = append(state.Subnets, sub.Prefix)
		}
		for _, ep := range snap.Endpoints.All() {
			if ep.VTEP == m.vtep && ep.Kind == directory.Task {
				state.LocalEndpoints++
			}
		}
		st.Networks = append(st.Networks, state)
	}
}

func (m *Membership) addPeers(st *types.Status, stats dataplane.Stats, sessions crypto.Stats) {
	peers := make(map[netip.Addr]*types.PeerState)
	find := func(addr netip.Addr) *types.PeerState {
		if peers[addr] == nil {
			peers[addr] = &types.PeerState{IP: addr, Networks: []string{}}
		}
		return peers[addr]
	}
	hostnames := m.Hostnames()
	for _, snap := range m.store.Networks() {
		for addr, name := range snap.Peers {
			if addr != m.vtep {
				p := find(addr)
				p.Name, p.Hostname = cmp.Or(name, p.Name), hostnames[addr] // name is "" while the peer joins this network
				p.Networks = append(p.Networks, snap.Name)
			}
		}
		for _, v := range snap.StaticVTEPs {
			p := find(v.VTEP)
			p.Name, p.Device = v.Name, true
			p.Networks = append(p.Networks, snap.Name)
		}
	}
	for _, s := range stats.Peers {
		find(s.VTEP).Traffic = TrafficOf(s.In, s.Out)
	}
	m.sealing.addSessions(find, sessions)
	for addr, p := range peers {
		p.Path, p.RoundTrip = m.PathTo(addr, hostnames)
		p.Packets = m.Packets("", addr)
	}
	for _, addr := range slices.SortedFunc(maps.Keys(peers), netip.Addr.Compare) {
		p := peers[addr]
		p.Networks = slices.Compact(p.Networks)
		st.Peers = append(st.Peers, *p)
	}
}

func (m *Membership) addPorts(st *types.Status, stats dataplane.Stats) {
	for _, p := range stats.Ports {
		if isUplink(p) {
			continue // the status has the guest's link
		}
		port := types.PortState{
			Name: p.Name, NetworkID: p.NetworkID, EndpointID: p.EndpointID, Addresses: p.Addrs,
			Traffic: TrafficOf(p.In, p.Out),
		}
		if snap := m.store.Load(p.NetworkID); snap != nil {
			port.Network = snap.Name
			if ep, ok := snap.Lookup(p.Addrs[0]); ok {
				port.MacAddress = ep.MAC.String()
			}
		}
		st.Ports = append(st.Ports, port)
	}
	slices.SortStableFunc(st.Ports, func(a, b types.PortState) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Network, b.Network))
	})
}

func (m *Membership) addAddresses(a *types.Addresses, manager bool) {
	o := m.overlay
	listen, advertise, dataPath := o.Swarm.Addrs()
	a.Advertise = advertise.Addr()
	a.Gossip = netip.AddrPortFrom(o.gossipBind(advertise.Addr()), o.gossipPort())
	a.DataPath = netip.AddrPortFrom(dataPath, o.Swarm.DataPathPort())
	if m.Roams() {
		a.Advertise, a.Gossip, a.DataPath = *m.address.Load(), netip.AddrPort{}, m.sw.UnderlayAddr()
	}
	a.Roaming, a.MeshOnLoopback = m.Roams(), m.meshOnLoopback
	a.Name = o.Swarm.AdvertisedName()
	a.DNS = o.cfg.DNSAddr
	if manager {
		a.Control = listen
	}
}
