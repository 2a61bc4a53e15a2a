// Package node runs one ovnd node. It creates the subsystems, connects them and
// runs them until its context ends.
//
// steps.go lists how they are created.
// They start in this order and stop in the reverse order: the swarm's control
// plane (cluster); data path, gossip and networks, while the node is in a swarm
// (membership); the sandboxes' socket; the API.
//
// A guest has no control plane and no gossip: see guestmode.go.
//
// Its parts are packages of their own. Each imports only those above it:
//
//	config      settings, directories
//	overlay     networks, addresses, routes, keys
//	proxies     SOCKS, HTTP and forwarded ports
//	images      images, volumes, sharing between nodes
//	workload    running tasks, their interfaces, ports and health
//	containers  what clients of Docker's API created
package node

import (
	"context"
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/cluster"
	"github.com/ovnd/ovnd/internal/cluster/channel"
	"github.com/ovnd/ovnd/internal/cluster/volumecopy"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/guest/gateway"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/proc/buildinfo"
	"github.com/ovnd/ovnd/internal/proc/limits"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/internal/sandbox/cgroup"
	"github.com/ovnd/ovnd/internal/tcp/handover"
	"github.com/ovnd/ovnd/netstack/gvisorhooks/stacklog"
	"github.com/ovnd/ovnd/node/config"
	"github.com/ovnd/ovnd/node/internal/containers"
	"github.com/ovnd/ovnd/node/internal/images"
	"github.com/ovnd/ovnd/node/internal/overlay"
	"github.com/ovnd/ovnd/node/internal/proxies"
	"github.com/ovnd/ovnd/node/internal/subsystem"
	"github.com/ovnd/ovnd/node/internal/workload"
)

const (
	apiTimeout     = 5 * time.Second
	clusterTimeout = 20 * time.Second
	sandboxTimeout = 12 * time.Second // processes get ten seconds from SIGTERM to SIGKILL
)

// A Node is one member of a swarm, or a node that waits to become one.
type Node struct {
	cfg     config.Config
	log     *slog.Logger
	paths   config.Paths
	started time.Time

	events      *model.EventLog
	swarm       *swarmHooks
	leaseOwners *gateway.LeaseOwners

	// Run creates these.
	dirs       *config.Folders
	flowsMark  *statedir.UseMark // of the directory with the flow file; may be nil
	damage     []statedir.Damage // in dirs, at the start
	tun        types.TUNState
	cgroup     *cgroup.Group
	overlay    *overlay.Overlay
	proxies    *proxies.Proxies
	images     *images.Images
	tasks      *workload.Runner
	containers *containers.Store
	cluster    *cluster.Cluster
	sandboxd   *sandbox.Server      // the socket for the tasks' inits
	flows      *flowlog.Log         // nil on a guest
	channel    *channel.Listener    // for the requests of managers
	sharing    *subsystem.Subsystem // serves images and channel to other nodes; only runMembership uses it
	guests     *subsystem.Subsystem // runs gateway; likewise
	retired    *overlay.Membership  // of the last swarm, while containers use its switch; only runMembership uses it

	grants      channel.Grants    // for the nodes that copy a volume from this one
	volumeAgent *volumecopy.Agent // nil on a guest

	gateway atomic.Pointer[gateway.Gateway] // nil: in no swarm

	choosingSubnet sync.Mutex // held from the choice of a swarm network's subnet until the swarm has the network

	stopOnce      sync.Once
	stopping      chan struct{} // closed by Down
	newRuntimeDir chan struct{} // see adoptRuntimeDir

	membershipOver chan struct{} // closed when the node will join no swarm any more

	mu                sync.Mutex
	membership        *overlay.Membership // nil: in no swarm
	membershipChanged chan struct{}       // closed and replaced with each change
}

// New prepares a node; nothing runs and nothing is bound before Run.
func New(cfg config.Config) (*Node, error) {
	paths, err := config.ResolvePaths(cfg.StateDir)
	if err != nil {
		return nil, err
	}
	if cfg.Log == nil {
		cfg.Log = slog.Default()
	}
	n := &Node{
		cfg: cfg, log: cfg.Log, paths: paths, events: model.NewEventLog(), leaseOwners: gateway.NewLeaseOwners(),
		stopping: make(chan struct{}), newRuntimeDir: make(chan struct{}, 1),
		membershipOver: make(chan struct{}), membershipChanged: make(chan struct{}),
	}
	n.swarm = newSwarmHooks(n.current)
	return n, nil
}

// Down makes Run return, like the end of its context.
func (n *Node) Down() { n.stopOnce.Do(func() { close(n.stopping) }) }

// Run runs the node until ctx ends, [Node.Down] is called or an essential subsystem
// fails. It calls ready once, when the node is a member of its swarm and answers on its
// socket; a node that has left its swarm stays outside. Run may be called only once.
func (n *Node) Run(ctx context.Context, ready func()) error {
	n.started = time.Now()
	stacklog.Silence() // for the stacks of gossip and guests too
	dirs, err := config.OpenFolders(&n.cfg, n.paths)
	if err != nil {
		return err
	}
	defer dirs.Close()
	n.dirs = dirs
	defer func() {
		n.flowsMark.Close()
		statedir.RemoveFlowFiles(n.paths.RuntimeDir)
	}()
	defer subsystem.Start(ctx, "refusals", func(ctx context.Context) error { limits.LogRefusals(ctx, n.log); return nil }).Stop(apiTimeout) //nolint:errcheck // it returns none
	defer subsystem.Start(ctx, "memory", limits.WatchMemory).Stop(apiTimeout)                                                               //nolint:errcheck // it returns none
	if n.isGuest() {
		return (&guestNode{Node: n}).run(ctx, ready)
	}
	release, err := handover.Inherit(ctx, n.paths.RuntimeDir)
	if err != nil {
		n.log.Warn("published ports may refuse clients for a moment", "error", err)
	}
	defer release()
	if err := n.buildLocal(); err != nil {
		return err
	}
	if err := n.runSteps(memberSteps); err != nil {
		return err
	}
	return n.runSubsystems(ctx, ready)
}

// buildLocal creates the parts that need no swarm.
func (n *Node) buildLocal() error {
	defer n.findDamage()
	return n.runSteps(localSteps)
}

// chooseSandboxes finds out how this machine lets the node isolate and limit its tasks.
func (n *Node) chooseSandboxes() (err error) {
	if n.tun, err = n.chooseTUN(sandbox.Check); err != nil {
		return err
	}
	n.checkContainers(sandbox.CheckContainersWith)
	n.cfg.Test.Isolated = n.isolatesTest()
	n.cgroup = cgroup.Find("/proc/self")
	return nil
}

// clusterConfig returns the options of the control plane, for a start, for its check and for a restore.
func clusterConfig(cfg *config.Config, stateDir, socket string) cluster.Config {
	version, _, _ := buildinfo.Read()
	return cluster.Config{
		StateDir: stateDir, ControlSocket: socket, Hostname: cfg.Hostname, EngineVersion: version, Resources: cfg.Resources,
		ListenAddr: cfg.ListenAddr, AdvertiseAddr: cfg.AdvertiseAddr,
		AdvertiseInterface: cfg.AdvertiseInterface, AdvertiseName: cfg.AdvertiseName,
		DataPathAddr: cfg.DataPathAddr, DataPathPort: cfg.DataPathPort,
		JoinAddr: cfg.JoinAddr, JoinToken: cfg.JoinToken, Availability: cfg.Availability,
		DefaultAddrPool: cfg.DefaultAddrPool, SubnetSize: cfg.SubnetSize,
		AnyPort: cfg.Test.Isolated, ForTests: cfg.Test.Active(), Log: cfg.Log,
	}
}

// openCluster creates the control plane, and the parts that only a member of a swarm has.
func (n *Node) openCluster() (err error) {
	n.openFlowLog()
	n.volumeAgent = n.newVolumeAgent()
	cfg := clusterConfig(&n.cfg, n.dirs.ClusterDir(), n.paths.SwarmSocket)
	cfg.Labels = n.engineLabels()
	if cfg.JoinAddr == "" && !statedir.HasSwarmState(cfg.StateDir) {
		cfg.DefaultAddrPool = n.overlay.NewSwarmPool(cfg.DefaultAddrPool)
	}
	n.cluster, err = cluster.New(cfg, host{n}, n.swarm, n.tasks.Services(), n.volumeFinder(), n.volumeCopier())
	if err != nil {
		return err
	}
	n.overlay.Swarm = leaser{n.cluster} // only now, because the control plane needs the tasks, which need the overlay
	n.channel = n.newChannel()
	n.sandboxd, err = n.tasks.Listen()
	return err
}

// openNetworks creates the overlay and the proxies.
func (n *Node) openNetworks() (err error) {
	if n.overlay, err = overlay.Open(&n.cfg, n.dirs.RunDir, n.events); err != nil {
		return err
	}
	n.overlay.FlowFile = statedir.FlowFile(n.paths.RuntimeDir)
	n.flowsMark, _ = statedir.MarkInUse(filepath.Dir(n.overlay.FlowFile), 0) // the data plane reports a missing directory
	n.proxies, err = proxies.Open(&n.cfg, n.overlay, n.dirs.RunDir, proxyNode{n})
	return err
}

func (n *Node) openImages() (err error) {
	if n.images, err = images.Open(&n.cfg, n.dirs); err != nil {
		return err
	}
	n.images.UnpackEarly()
	return nil
}

// openTasks creates the runner of tasks and the store of containers.
func (n *Node) openTasks() (err error) {
	n.tasks, err = workload.New(workload.Config{
		Node: &n.cfg, Folders: n.dirs, TUN: n.tun, Overlay: n.overlay, Images: n.images, Proxies: n.proxies,
		Cgroup: n.cgroup, Events: n.events,
	}, taskSwarm{n})
	if err != nil {
		return err
	}
	n.containers, err = containers.Open(containers.Config{
		Dir: statedir.Stored.In(n.dirs.RunDir), Runner: n.tasks, Overlay: n.overlay, Images: n.images,
		Cgroup: n.cgroup, Events: n.events, Log: n.log,
		NewSwarm: func() error {
			_, err := swarmBackend{n.cluster, n}.Init(swarm.InitRequest{})
			return err
		},
	})
	return err
}

// taskSwarm implements [workload.Swarm]. The cluster is built after the runner, which it needs.
type taskSwarm struct{ n *Node }

func (s taskSwarm) HasTask(id string) bool      { return s.n.cluster.HasTask(id) }
func (s taskSwarm) WantsRunning(id string) bool { return s.n.cluster.WantsRunning(id) }
func (s taskSwarm) WatchRunning(ctx context.Context, changed func(model.RunningTasks)) {
	s.n.cluster.WatchRunning(ctx, changed)
}
