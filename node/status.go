package node

import (
	"context"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/api/types"
)

// Status implements api.OvndBackend.
func (n *Node) Status(ctx context.Context) (types.Status, error) {
	version, _, _ := Build()
	info := n.cluster.Info(ctx)
	st := types.Status{
		NodeID: info.NodeID, Hostname: n.cfg.Hostname, State: string(info.LocalNodeState), Error: info.Error,
		Version: version, PID: os.Getpid(), StartedAt: n.started, Uptime: int64(time.Since(n.started).Seconds()),
		StateDir: n.paths.StateDir, Addresses: types.Addresses{API: n.paths.APISocket},
		Networks: []types.NetworkState{}, Peers: []types.PeerState{}, Ports: []types.PortState{},
		Drops: map[string]uint64{}, Published: []types.PublishedPort{}, Services: []types.ServiceState{},
		TUN: n.tun, Proxies: n.proxies.states(), Sidecars: n.tasks.sidecarStates(),
	}
	for _, m := range info.RemoteManagers {
		st.Managers = append(st.Managers, m.Addr)
	}
	slices.Sort(st.Managers)
	m := n.current()
	if m == nil {
		return st, nil
	}
	st.Role = "worker"
	if info.ControlAvailable || info.LocalNodeState == swarm.LocalNodeStateLocked { // no worker is ever locked
		st.Role = "manager"
	}
	n.addAddresses(&st.Addresses, info.ControlAvailable)
	stats := m.sw.Stats()
	st.Drops = stats.Total.Drops
	st.Ledger = ledger(stats.Total)
	addStackDrops(&st, m.drops)
	sessions := m.sealing.engine.Stats()
	st.Sealing = m.sealing.status(sessions)
	n.addNetworks(&st, stats)
	n.addPeers(&st, stats, m.sealing, sessions)
	n.addPorts(&st, stats)
	m.networks.addServices(&st, stats)
	addPublished(&st, m.networks.ingress())
	return st, nil
}

func (n *Node) addAddresses(a *types.Addresses, manager bool) {
	listen, advertise, dataPath := n.cluster.Addrs()
	a.Advertise = advertise.Addr()
	a.Gossip = netip.AddrPortFrom(n.gossipBind(advertise.Addr()), DefaultGossipPort)
	a.DataPath = netip.AddrPortFrom(dataPath, n.cluster.DataPathPort())
	a.DNS = n.cfg.DNSAddr
	if manager {
		a.Control = listen
	}
}

// vtep returns this node's VTEP address in gossip; not valid outside a swarm.
func (n *Node) vtep() netip.Addr {
	if m := n.current(); m != nil {
		return m.networks.vtep
	}
	return netip.Addr{}
}

// Counters implements api.CounterBackend. Each worker of the data plane has its own
// counters; this call adds them up.
func (n *Node) Counters() types.Counters {
	c := types.Counters{
		Time: time.Now(), StartedAt: n.started, NodeID: n.cluster.NodeID(), Hostname: n.cfg.Hostname,
		Networks: []types.NetworkCounters{}, Services: []types.ServiceCounters{},
		Tasks: []types.TaskCounters{}, Peers: []types.PeerCounters{}, Drops: map[string]uint64{},
	}
	m := n.current()
	if m == nil {
		return c
	}
	stats := m.sw.Stats()
	c.Drops, c.ReceiveOverflow = stats.Total.Drops, stats.ReceiveOverflow
	stacks, _ := m.drops.Counts()
	for why, count := range stacks {
		c.Drops[why] += count
	}
	hostnames := n.hostnames()
	c.Tasks = n.sandboxes.counters(stats)
	c.Services = m.networks.serviceCounters(hostnames, c.Tasks)
	c.Networks = networkCounters(stats, c.Services, m.bridge.Stats())
	c.Peers = n.peerCounters(stats, m.disc.RoundTrips(), hostnames)
	return c
}
