package node

import (
	"context"
	"errors"
	"net/netip"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/guest/daemon"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

// swarmInfo returns the swarm's part of `docker info`.
func (g *guestNode) swarmInfo() swarm.Info {
	var st types.Status
	g.programs.Describe(&st)
	info := swarm.Info{NodeID: st.NodeID, LocalNodeState: swarm.LocalNodeState(st.State), Error: st.Error}
	for _, addr := range st.Managers {
		info.RemoteManagers = append(info.RemoteManagers, swarm.Peer{Addr: addr})
	}
	return info
}

// leave ends the guest's access, and stops it.
func (g *guestNode) leave() error {
	defer g.Down()
	// As after a member's leave: what restarts a node must not start a swarm.
	return errors.Join(g.programs.Client().Leave(), statedir.MarkSwarmLeft(g.dirs.ClusterDir()))
}

// Status implements apiserver.OvndBackend.
func (g *guestNode) Status(context.Context) (types.Status, error) {
	st := g.processStatus()
	st.Addresses.DNS = g.cfg.DNSAddr
	g.programs.Describe(&st)
	g.networks.AddStatus(&st)
	g.tasks.DescribeIPv6(&st)
	g.addLimits(&st)
	st.Health = g.cfg.Sidecar.Judge(&st)
	return st, nil
}

// Counters implements apiserver.CounterBackend.
func (g *guestNode) Counters() types.Counters {
	c := g.emptyCounters("")
	g.programs.AddCounters(&c)
	c.Warnings = g.withShortages(c.Warnings, c.Limits)
	g.networks.AddCounters(&c, g.tasks.Counters)
	return c
}

// Ping implements apiserver.CounterBackend.
func (g *guestNode) Ping(ctx context.Context, req types.PingRequest) (types.PingResponse, error) {
	return g.programs.Ping(ctx, req)
}

// guestServices adds sandboxes to the programs that can take a service's place.
type guestServices struct {
	*daemon.Backend
	node *guestNode
}

// OpenReplace implements apicore.ServiceBackend.
func (s guestServices) OpenReplace(ctx context.Context, req types.ReplaceRequest) (types.ProxySession, apicore.ProxySession, error) {
	box, err := s.node.sandboxOf(req)
	if err != nil {
		return types.ProxySession{}, nil, err
	}
	return s.ReplaceIn(ctx, req, box)
}

// guestNetworks are the networks of the invitation and the machine's own. It implements
// apiserver.NetworkBackend.
type guestNetworks struct{ overlay *overlay.Overlay }

var errGuestNetworks = cerrdefs.ErrPermissionDenied.WithMessage(daemon.NoManagement)

func (b guestNetworks) GetNetworks(ctx context.Context) ([]network.Network, error) {
	invited, err := b.overlay.Networks(ctx)
	return withLocal(b.overlay, invited), err
}

func (b guestNetworks) MatchNetworks(ctx context.Context, _ string) ([]network.Network, error) {
	return b.GetNetworks(ctx)
}

func (b guestNetworks) GetNetwork(ctx context.Context, term string) (network.Inspect, error) {
	all, err := b.GetNetworks(ctx)
	if err != nil {
		return network.Inspect{}, err
	}
	found, err := apiserver.FindNetwork(all, term)
	return network.Inspect{Network: found}, err
}

func (b guestNetworks) CreateNetwork(_ context.Context, req network.CreateRequest) (id, warning string, err error) {
	if isLocalRequest(&req) {
		return createLocal(b.overlay, req)
	}
	return "", "", errGuestNetworks
}

func (b guestNetworks) RemoveNetwork(_ context.Context, id string) error {
	if overlay.IsLocalNetwork(id) {
		return b.overlay.Local.Remove(id)
	}
	return errGuestNetworks
}

func (b guestNetworks) Snapshot(id string) (snap *directory.Snapshot, self string) {
	if overlay.IsLocalNetwork(id) {
		return b.overlay.Store.Load(id), "" // its endpoints name no node
	}
	return b.overlay.Store.Load(id), overlay.GuestName
}

// A guest does not know how many addresses are in use, and exchanges no packets with other nodes or VXLAN devices.

func (guestNetworks) NetworkStatus(context.Context, string) (*network.Status, error) {
	return nil, errGuestNetworks
}

func (guestNetworks) Sealing(string) *types.NetworkSealing                   { return nil }
func (guestNetworks) Packets(string, netip.Addr) string                      { return "" }
func (guestNetworks) DeviceHosts(*directory.Snapshot) []directory.DeviceHost { return nil }
