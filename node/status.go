package node

import (
	"context"
	"os"
	"slices"
	"time"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/host/envproxy"
	"github.com/ovnd/ovnd/internal/proc/buildinfo"
	"github.com/ovnd/ovnd/internal/proc/limits"
)

// Status implements apiserver.OvndBackend.
func (n *Node) Status(ctx context.Context) (types.Status, error) {
	info := n.cluster.Info(ctx)
	st := n.processStatus()
	st.NodeID, st.State, st.Error = info.NodeID, string(info.LocalNodeState), info.Error
	st.Proxies = n.proxies.States()
	for _, m := range info.RemoteManagers {
		st.Managers = append(st.Managers, m.Addr)
	}
	slices.Sort(st.Managers)
	if m := n.current(); m != nil {
		st.Role = "worker"
		locked := info.LocalNodeState == swarm.LocalNodeStateLocked // no worker ever is
		if info.ControlAvailable || locked || n.cluster.RaftError() != nil {
			st.Role = "manager"
		}
		m.AddStatus(&st, info.ControlAvailable)
	}
	n.tasks.DescribeIPv6(&st)
	n.addLimits(&st)
	st.Health = n.cfg.Sidecar.Judge(&st)
	return st, nil
}

// addLimits adds to a status what can run out, and the warnings about it.
func (n *Node) addLimits(st *types.Status) {
	st.Limits = limits.Current()
	st.Warnings = n.withShortages(st.Warnings, st.Limits)
}

// processStatus returns the part of the status that members and guests share.
func (n *Node) processStatus() types.Status {
	version, _, _ := buildinfo.Read()
	return types.Status{
		Hostname: n.cfg.Hostname, Version: version, PID: os.Getpid(), StartedAt: n.started, Uptime: int64(time.Since(n.started).Seconds()),
		StateDir: n.paths.StateDir, Addresses: types.Addresses{API: n.paths.APISocket},
		Networks: []types.NetworkState{}, Peers: []types.PeerState{}, Ports: []types.PortState{},
		Drops: map[string]uint64{}, Published: []types.PublishedPort{}, Services: []types.ServiceState{},
		TUN: n.tun, Sidecars: n.tasks.Sidecars(), UpstreamProxy: envproxy.Current(),
	}
}

// emptyCounters returns counters without networks.
func (n *Node) emptyCounters(nodeID string) types.Counters {
	return types.Counters{
		Time: time.Now(), StartedAt: n.started, NodeID: nodeID, Hostname: n.cfg.Hostname, Limits: limits.Current(),
		Networks: []types.NetworkCounters{}, Services: []types.ServiceCounters{},
		Tasks: []types.TaskCounters{}, Peers: []types.PeerCounters{}, Drops: map[string]uint64{},
	}
}

// Counters implements apiserver.CounterBackend. Each worker of the data plane has its own
// counters; this call adds them up.
func (n *Node) Counters() types.Counters {
	c := n.emptyCounters(n.cluster.NodeID())
	if m := n.current(); m != nil {
		m.AddCounters(&c, n.tasks.Counters)
	}
	if g := n.gateway.Load(); g != nil {
		c.Guests = g.Counters()
	}
	c.Warnings = n.withShortages(c.Warnings, c.Limits)
	return c
}

// Ping implements apiserver.CounterBackend.
func (n *Node) Ping(ctx context.Context, req types.PingRequest) (types.PingResponse, error) {
	return n.proxies.Ping(ctx, req)
}
