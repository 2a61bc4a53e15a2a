// Package node runs one ovnd node. It creates the subsystems, connects them and
// runs them until its context ends.
//
// They start in this order and stop in the reverse order: the swarm's control
// plane (cluster); data path, gossip and networks, while the node is in a swarm
// (member); the sandboxes' socket; the API.
//
// Sandboxes have three layers: sandboxes holds their records and the lock on
// them, taskRunner runs the tasks that the swarm assigns, and containerAPI
// presents both to Docker's API.
package node

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/api"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cluster"
	"github.com/ovnd/ovnd/node/config"
	"github.com/ovnd/ovnd/node/images"
	"github.com/ovnd/ovnd/node/internal/subsystem"
	"github.com/ovnd/ovnd/node/overlay"
	"github.com/ovnd/ovnd/node/proxies"
	"github.com/ovnd/ovnd/sandbox"
	"github.com/ovnd/ovnd/sandbox/cgroup"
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

	folders   *config.Folders
	overlay   *overlay.Overlay
	cluster   *cluster.Cluster
	tun       types.TUNState
	sandboxes *sandboxes
	tasks     *taskRunner
	proxies   *proxies.Proxies
	images    *images.Images
	cgroup    *cgroup.Group
	stored    *storedContainers
	sandboxd  *sandbox.Server // the sandboxes' socket

	events  *api.EventLog
	swarm   *swarmHooks
	sharing *subsystem.Subsystem // serves images to other nodes; only runMembership uses it

	stopOnce sync.Once
	stopping chan struct{} // closed by Down

	memberless chan struct{} // closed when the node will join no swarm any more

	mu            sync.Mutex
	member        *overlay.Membership // nil: in no swarm
	memberChanged chan struct{}       // closed and replaced with each change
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
	return &Node{
		cfg: cfg, log: cfg.Log, paths: paths, events: api.NewEventLog(),
		stopping: make(chan struct{}), swarm: newSwarmHooks(),
		memberless: make(chan struct{}), memberChanged: make(chan struct{}),
	}, nil
}

// Down makes Run return, like the end of its context.
func (n *Node) Down() { n.stopOnce.Do(func() { close(n.stopping) }) }

// Run runs the node until ctx ends, [Node.Down] is called or an essential subsystem
// fails. It calls ready once, when the node is a member of its swarm and answers on its
// socket; a node that has left its swarm stays outside. Run may be called only once.
func (n *Node) Run(ctx context.Context, ready func()) error {
	n.started = time.Now()
	folders, err := config.OpenFolders(&n.cfg, n.paths)
	if err != nil {
		return err
	}
	defer folders.Close()
	n.folders = folders
	if err := n.build(); err != nil {
		return err
	}
	return n.runSubsystems(ctx, ready)
}

// build creates the subsystems that live as long as the process.
func (n *Node) build() (err error) {
	if n.tun, err = n.chooseTUN(sandbox.Check); err != nil {
		return err
	}
	n.checkContainers(sandbox.CheckContainers)
	if err := n.buildSandboxes(); err != nil {
		return err
	}
	pool := n.cfg.DefaultAddrPool
	if n.cfg.JoinAddr == "" && !cluster.HasState(n.folders.ClusterDir()) {
		pool = n.overlay.NewSwarmPool(pool)
	}
	version, _, _ := Build()
	n.cluster, err = cluster.New(cluster.Config{
		StateDir: n.folders.ClusterDir(), ControlSocket: n.paths.SwarmSocket,
		Hostname: n.cfg.Hostname, EngineVersion: version, Labels: n.engineLabels(), Resources: n.cfg.Resources,
		ListenAddr: n.cfg.ListenAddr, AdvertiseAddr: n.cfg.AdvertiseAddr,
		AdvertiseInterface: n.cfg.AdvertiseInterface,
		DataPathAddr:       n.cfg.DataPathAddr, DataPathPort: n.cfg.DataPathPort,
		JoinAddr: n.cfg.JoinAddr, JoinToken: n.cfg.JoinToken, Availability: n.cfg.Availability,
		DefaultAddrPool: pool, SubnetSize: n.cfg.SubnetSize,
		Tasks: n.tasks, MayManage: n.overlay.MayManage, CheckPorts: n.checkPorts, HostNetwork: n.isHostNetwork,
		CheckTask: n.tasks.checkNew, PinImage: n.images.PinImage, Hooks: n.swarm, Trust: n.swarm, Services: n.swarm, Log: n.log,
	})
	if err != nil {
		return err
	}
	n.overlay.Swarm = n.cluster
	n.sandboxes.hasTask = n.cluster.HasTask
	n.sandboxd, err = sandbox.NewServer(n.paths.SandboxSocket, n.sandboxes, n.log)
	return err
}

// buildSandboxes creates the parts that run sandboxes and connect them.
func (n *Node) buildSandboxes() (err error) {
	files := recordFiles{dir: filepath.Join(n.folders.RunDir, "sandboxes")}
	if err := os.MkdirAll(files.logDir(), 0o700); err != nil {
		return fmt.Errorf("state folder: %w", err)
	}
	if n.overlay, err = overlay.Open(&n.cfg, n.folders.RunDir, n.events); err != nil {
		return err
	}
	n.sandboxes = &sandboxes{
		log: n.log, overlay: n.overlay, events: n.events, socket: n.paths.SandboxSocket, files: files,
		byID: make(map[string]*sandboxState), withoutTUN: !n.tun.Sandboxes,
	}
	if n.proxies, err = proxies.Open(&n.cfg, n.overlay, n.folders.RunDir); err != nil {
		return err
	}
	n.proxies.TaskHosts = n.sandboxes.taskHosts
	if n.images, err = images.Open(&n.cfg, n.folders); err != nil {
		return err
	}
	n.images.UnpackEarly()
	n.cgroup = cgroup.Find("/proc/self")
	n.tasks = &taskRunner{
		log: n.log, images: n.images, cgroup: n.cgroup, sandboxes: n.sandboxes, proxies: n.proxies, hostname: n.cfg.Hostname,
		private: n.folders.Private, tun: n.tun, services: n.cfg.Services,
		starting: make(chan struct{}, maxStarting()),
	}
	n.stored, err = openStored(n.log, filepath.Join(n.folders.RunDir, "stored"), n.sandboxes, n.tasks, n.images, n.overlay.Local)
	if err != nil {
		return err
	}
	n.stored.newSwarm = func() error {
		_, err := swarmBackend{n.cluster, n}.Init(swarm.InitRequest{})
		return err
	}
	n.sandboxes.restoreTask = func(st *sandboxState) {
		if st.Task.Stored {
			n.stored.adoptLocked(st)
		} else {
			n.tasks.restoreLocked(st)
		}
	}
	return nil
}
