package node

import (
	"context"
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
		TUN: n.tun, Proxies: n.proxies.States(), Sidecars: n.tasks.Sidecars(),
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
	m.AddStatus(&st, info.ControlAvailable)
	return st, nil
}

// Counters implements api.CounterBackend. Each worker of the data plane has its own
// counters; this call adds them up.
func (n *Node) Counters() types.Counters {
	c := types.Counters{
		Time: time.Now(), StartedAt: n.started, NodeID: n.cluster.NodeID(), Hostname: n.cfg.Hostname,
		Networks: []types.NetworkCounters{}, Services: []types.ServiceCounters{},
		Tasks: []types.TaskCounters{}, Peers: []types.PeerCounters{}, Drops: map[string]uint64{},
	}
	if m := n.current(); m != nil {
		m.AddCounters(&c, n.tasks.Counters)
	}
	return c
}

// Ping implements api.CounterBackend.
func (n *Node) Ping(ctx context.Context, req types.PingRequest) (types.PingResponse, error) {
	return n.proxies.Ping(ctx, req)
}
