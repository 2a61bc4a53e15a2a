package node

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/cluster"
	"github.com/ovnd/ovnd/internal/guest/sidecar"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/proc/buildinfo"
	"github.com/ovnd/ovnd/node/internal/overlay"
	"github.com/ovnd/ovnd/node/internal/subsystem"
)

// openAPI serves Docker's API and ovnd's own calls at the node's socket.
func (n *Node) openAPI(ctx context.Context) (*subsystem.Subsystem, error) {
	cfg := n.localAPI(n.Counters, n.Status)
	cfg.Networks, cfg.Swarm = networkBackend{n.cluster, n}, swarmBackend{n.cluster, n}
	cfg.Ovnd, cfg.Counters, cfg.Reconnect = n, n, n
	cfg.Proxies, cfg.Backup, cfg.Leader, cfg.Moves = n.proxies, n, n.cluster, n.cluster
	cfg.Nodes, cfg.Check = nodeDialer{n}, checkBackend{n}
	cfg.Flows, cfg.Faults = flowBackend{n}, faultBackend{n}
	cfg.CheckStack = n.cluster
	cfg.VolumeAgent, cfg.VolumeClaims = n.volumeAgent, n.volumeClaims
	cfg.Policy = currentPolicy(n.policy)
	cfg.Guests, cfg.Services = serviceBackend{n}, serviceBackend{n}
	return n.serveAPI(ctx, cfg, n.proxies.OpenOwn, n.followEvents, n.volumeAgent.ExpireStaged)
}

// localAPI returns the backends that members and guests share.
func (n *Node) localAPI(counters func() types.Counters, status func(context.Context) (types.Status, error)) apiserver.Config {
	return apiserver.Config{
		Containers: n.containers, Stored: n.containers, Images: n.images, System: n, Metrics: n.metricsOf(counters, status), Capture: n,
		Volumes: n.images.VolumeBackend(n.events, n.containers.VolumeUsers), Events: n.events, DockerDriver: n.tasks.DockerDriver(), Log: n.log,
		Builds: n.newBuilds(), ReadsOnly: n.readsOnly,
	}
}

// A proxyOpener opens the proxy of `up --proxy`, and returns a function that serves it.
type proxyOpener func(addr string, networks []string) (serve func(context.Context), err error)

// serveAPI opens the API's socket, and the ports of the node's own proxy, forwards and metrics. The functions in
// also run as long as the API.
func (n *Node) serveAPI(ctx context.Context, cfg apiserver.Config, openProxy proxyOpener, also ...func(context.Context)) (*subsystem.Subsystem, error) {
	srv, err := apiserver.New(cfg)
	if err != nil {
		return nil, err
	}
	ln, err := listenAPI(n.paths.APISocket, n.images.Socket, n.log, n.adoptRuntimeDir)
	if err != nil {
		return nil, err
	}
	own, err := openProxy(n.cfg.ProxyAddr, n.cfg.ProxyNetworks)
	if err != nil {
		return nil, errors.Join(err, ln.Close())
	}
	scraped, err := n.openMetrics(cfg.Metrics)
	if err != nil {
		return nil, errors.Join(err, ln.Close())
	}
	forwarder := sidecar.Forwarder{Open: cfg.Proxies.OpenForward, Services: cfg.Services.Services, Log: n.log}
	forwards, err := forwarder.OpenForwards(ctx, n.cfg.Sidecar.Forwards)
	if err != nil {
		return nil, errors.Join(err, ln.Close())
	}
	return subsystem.Start(ctx, "api", func(ctx context.Context) error {
		for _, run := range also {
			go run(ctx)
		}
		var serving sync.WaitGroup
		defer serving.Wait()
		serving.Go(func() { own(ctx) })
		serving.Go(func() { forwards(ctx) })
		serving.Go(func() { scraped(ctx) })
		if n.channel != nil { // a guest has none
			serving.Go(func() { _ = srv.RunChannel(ctx, n.channel) }) // its listener fails only when it is closed
		}
		return srv.Run(ctx, ln)
	}), nil
}

// followEvents publishes the swarm's events.
func (n *Node) followEvents(ctx context.Context) {
	for m := range n.cluster.WatchEvents(ctx) {
		n.events.Publish(m)
	}
}

// swarmBackend lets API clients change the node's membership. Its calls return when
// data path and networks have been updated.
type swarmBackend struct {
	*cluster.Cluster
	node *Node
}

// Init implements apiserver.SwarmBackend.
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

// Join implements apiserver.SwarmBackend.
func (b swarmBackend) Join(req swarm.JoinRequest) error {
	if err := b.Cluster.Join(req); err != nil {
		return err
	}
	return b.node.waitMembership(true)
}

// Leave implements apiserver.SwarmBackend.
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

// MatchNetworks implements apiserver.SwarmNetworkBackend.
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

// OpenUnlisted follows the hosts that the list of a command lacks.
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
		Running: n.tasks.Running(),
	}
	for name, value := range n.engineLabels() {
		sys.Labels = append(sys.Labels, name+"="+value)
	}
	slices.Sort(sys.Labels)
	return sys
}

var (
	_ apiserver.OvndBackend         = (*Node)(nil)
	_ apiserver.SystemBackend       = (*Node)(nil)
	_ apiserver.NetworkBackend      = networkBackend{}
	_ apiserver.SwarmNetworkBackend = networkBackend{}
	_ apiserver.SwarmBackend        = swarmBackend{}
)

// DeviceHosts serves `network inspect --verbose`.
func (b networkBackend) DeviceHosts(snap *directory.Snapshot) []directory.DeviceHost {
	if m := b.node.current(); m != nil {
		return m.Switch().DeviceHosts(snap)
	}
	return nil
}

// Packets implements apiserver.PacketsBackend.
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
