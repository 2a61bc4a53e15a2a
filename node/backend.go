package node

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/cluster"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/proc/buildinfo"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

// swarmBackend lets API clients change the node's membership. Its calls return when
// data path and networks have been updated.
type swarmBackend struct {
	*cluster.Cluster
	node *Node
}

// Init implements moby's swarm backend.
func (b swarmBackend) Init(req swarm.InitRequest) (string, error) {
	if !req.ForceNewCluster {
		req.DefaultAddrPool = b.node.overlay.NewSwarmPool(req.DefaultAddrPool)
	}
	id, err := b.Cluster.Init(req)
	if err == nil {
		err = b.node.waitMembership(true)
	}
	return id, err
}

// Join implements moby's swarm backend.
func (b swarmBackend) Join(req swarm.JoinRequest) error {
	if err := b.Cluster.Join(req); err != nil {
		return err
	}
	return b.node.waitMembership(true)
}

// Leave implements moby's swarm backend.
func (b swarmBackend) Leave(ctx context.Context, force bool) error {
	if test := b.node.cfg.Test; test.Active() && b.IsManager() {
		return cerrdefs.ErrPermissionDenied.WithMessage(`the manager of "ovnd test" stays in its swarm, because the test's command runs on it: the swarm ends when the command does`)
	}
	if err := b.Cluster.Leave(ctx, force); err != nil {
		return err
	}
	return b.node.waitMembership(false)
}

// networkBackend combines the swarm's networks with this node's view of them.
type networkBackend struct {
	*cluster.Cluster
	node *Node
}

// GetNetworks implements apiserver.NetworkBackend.
func (b networkBackend) GetNetworks(ctx context.Context) ([]network.Network, error) {
	return b.MatchNetworks(ctx, "")
}

// MatchNetworks implements apiserver.NetworkBackend.
func (b networkBackend) MatchNetworks(ctx context.Context, term string) ([]network.Network, error) {
	list, err := b.Cluster.MatchNetworks(ctx, term)
	if err != nil && b.node.current() == nil {
		err = nil // in no swarm: the node has its own networks
	}
	return withLocal(b.node.overlay, list), err
}

// withLocal returns the swarm's networks and the node's own.
func withLocal(o *overlay.Overlay, ofSwarm []network.Inspect) []network.Network {
	local := o.Local.List()
	out := make([]network.Network, 0, len(ofSwarm)+len(local))
	for i := range ofSwarm {
		out = append(out, ofSwarm[i].Network)
	}
	return append(out, local...)
}

// isLocalRequest reports whether a new network is a bridge of this node. As in Docker, it is unless the
// request names another driver.
func isLocalRequest(req *network.CreateRequest) bool {
	isBridge := req.Driver == "" || req.Driver == overlay.DriverBridge
	return isBridge && req.Scope != "swarm" && !req.Ingress
}

func createLocal(o *overlay.Overlay, req network.CreateRequest) (id, warning string, err error) {
	if warning, err = overlay.CheckLocalNetwork(&req); err != nil {
		return "", "", err
	}
	id, err = o.Local.Create(req)
	return id, warning, err
}

// CreateNetwork implements apiserver.NetworkBackend.
func (b networkBackend) CreateNetwork(ctx context.Context, req network.CreateRequest) (id, warning string, err error) {
	if isLocalRequest(&req) {
		return createLocal(b.node.overlay, req)
	}
	if req.Driver == "host" || req.Driver == "null" {
		return "", "", cerrdefs.ErrPermissionDenied.WithMessage(fmt.Sprintf("only one instance of %q network is allowed", req.Driver))
	}
	return b.createInSwarm(ctx, req)
}

// RemoveNetwork implements apiserver.NetworkBackend.
func (b networkBackend) RemoveNetwork(ctx context.Context, id string) error {
	if overlay.IsLocalNetwork(id) {
		return b.node.overlay.Local.Remove(id)
	}
	return b.Cluster.RemoveNetwork(ctx, id)
}

// Snapshot implements apiserver.NetworkBackend.
func (b networkBackend) Snapshot(id string) (*directory.Snapshot, string) {
	if overlay.IsLocalNetwork(id) {
		return b.node.overlay.Store.Load(id), "" // its endpoints name no node
	}
	m := b.node.current()
	if m == nil {
		return nil, ""
	}
	return b.node.overlay.Store.Load(id), m.GossipName()
}

// Attach implements apiserver.OvndBackend.
func (n *Node) Attach(ctx context.Context, req types.AttachRequest) (types.AttachResponse, error) {
	if !n.hasNamespaces() && !req.Elsewhere {
		return types.AttachResponse{}, cerrdefs.ErrFailedPrecondition.WithMessage(fmt.Sprintf("this node has no sandboxes (%s). Programs of this machine can connect to its networks with \"ovnd proxy\", \"ovnd forward\" and \"ovnd nc\", and accept connections with \"ovnd expose\"", n.tun.NoContainers))
	}
	spec, err := n.tasks.PrepareCommand(ctx, req)
	if err != nil {
		return types.AttachResponse{}, err
	}
	resp := types.AttachResponse{Spec: spec}
	for i, nw := range req.Networks {
		names := append([]string{req.Name}, nw.Aliases...)
		resp.Warnings = append(resp.Warnings, n.overlay.NameWarnings(spec.Interfaces[i].NetworkID, spec.Interfaces[i].NetworkName, names, req.Replace)...)
	}
	return resp, nil
}

// OpenUnlisted implements apiserver.OvndBackend.
func (n *Node) OpenUnlisted(id string) (apicore.ProxySession, error) { return n.tasks.OpenUnlisted(id) }

// isHostNetwork reports whether target is the name or ID of one of this node's own networks.
func (n *Node) isHostNetwork(target string) bool {
	_, found := n.overlay.Local.Find(target)
	return found
}

// checkPorts returns an error if this node cannot publish the ports.
func (n *Node) checkPorts(ports []directory.Port) error {
	if m := n.current(); m != nil {
		return m.CheckPorts(ports)
	}
	return nil
}

// Release implements apiserver.OvndBackend.
func (n *Node) Release(req types.ReleaseRequest) error {
	return n.tasks.ReleaseCommand(req.ID, req.Token)
}

// System implements apiserver.SystemBackend.
func (n *Node) System() apiserver.System {
	version, commit, buildTime := buildinfo.Read()
	sys := apiserver.System{
		Controllers: n.cgroup.Controllers(), Registries: n.cfg.Registries,
		ID: n.dirs.Installation, Hostname: n.cfg.Hostname, StateDir: n.paths.StateDir,
		Version: version, Commit: commit, BuildTime: buildTime,
	}
	for name, value := range n.engineLabels() {
		sys.Labels = append(sys.Labels, name+"="+value)
	}
	slices.Sort(sys.Labels)
	return sys
}

// DeviceHosts implements apiserver.NetworkBackend.
func (b networkBackend) DeviceHosts(snap *directory.Snapshot) []directory.DeviceHost {
	if m := b.node.current(); m != nil {
		return m.Switch().DeviceHosts(snap)
	}
	return nil
}

// Packets implements apiserver.NetworkBackend.
func (b networkBackend) Packets(networkID string, peer netip.Addr) string {
	if m := b.node.current(); m != nil {
		return m.Packets(networkID, peer)
	}
	return ""
}

// Sealing implements apiserver.NetworkBackend.
func (b networkBackend) Sealing(id string) *types.NetworkSealing {
	m := b.node.current()
	if m == nil {
		return nil
	}
	return m.NetworkSealing(id)
}
