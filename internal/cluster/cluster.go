package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/swarmkit/v2/agent/configs"
	"github.com/moby/swarmkit/v2/agent/exec"
	"github.com/moby/swarmkit/v2/agent/secrets"
	"github.com/moby/swarmkit/v2/api/genericresource"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/cluster/swarmkithooks"
	"github.com/ovnd/ovnd/internal/model"
)

const (
	// requestTimeout limits one request to the control API, as in dockerd.
	requestTimeout = 20 * time.Second
	// joinTimeout limits the wait for a join, as in dockerd.
	joinTimeout = 20 * time.Second
	// restoreTimeout is how long a restarted node waits for a manager. Then it is ready
	// without one, because its sandboxes need it.
	restoreTimeout = 2 * time.Second
	// stopTimeout limits a graceful stop of the SwarmKit node.
	stopTimeout = 15 * time.Second

	// maxSocketPath is the size of sun_path without the final NUL (unix(7)).
	maxSocketPath = len(unix.RawSockaddrUnix{}.Path) - 1
)

// A Config has the settings of a Cluster. StateDir and ControlSocket are required.
type Config struct {
	// StateDir is for this package alone: New creates it with mode 0700, and leaving
	// the swarm empties it. A manager's raft log takes 16 MB there from the start.
	StateDir string
	// ControlSocket is the path of SwarmKit's control API, at most 107 bytes. The API
	// has no authentication, so the socket's directory must have mode 0700.
	ControlSocket string

	Hostname      string // shown by `node ls`; empty: the host's name
	EngineVersion string // shown by `node ls`
	// Labels are this node's engine labels, engine.labels.NAME in placement
	// constraints. New adds spec.LabelOvnd, LabelAddr, LabelPortStart and LabelUlimits.
	Labels map[string]string
	// Resources are the generic resources that services can reserve on this node:
	// gpu=2, or gpu=ID for each one. Tasks find theirs in the variable
	// DOCKER_RESOURCE_gpu.
	Resources []string

	// A manager listens on ListenAddr, and other nodes connect to AdvertiseAddr. If
	// one is zero it equals the other. The default is the address of the default
	// route and port 2377.
	ListenAddr, AdvertiseAddr netip.AddrPort
	DataPathAddr              netip.Addr // zero: the address of AdvertiseAddr
	// AdvertiseInterface means that AdvertiseAddr belongs to a network interface, whose
	// address may have changed after a restart.
	AdvertiseInterface bool
	// AdvertiseName is a host name whose current address is advertised, with the port of
	// AdvertiseAddr.
	AdvertiseName string
	// DataPathPort is the UDP port of VXLAN in a new swarm; 0: 4789. A node that
	// joins a swarm uses that swarm's port, see [Cluster.DataPathPort].
	DataPathPort uint16

	// A node without state joins the swarm of the manager at JoinAddr (host:port) with
	// JoinToken; without JoinAddr it starts a swarm. A node with state in that swarm
	// takes JoinAddr for the manager's new address.
	JoinAddr, JoinToken string
	Availability        swarm.NodeAvailability // of a new node; empty: active

	// A new swarm takes subnets of SubnetSize from DefaultAddrPool; the default is
	// 10.0.0.0/8 in subnets of /24.
	DefaultAddrPool []netip.Prefix
	SubnetSize      uint32

	// AnyPort is set if published ports do not listen on the machine, so [LowestPort] does not limit them.
	AnyPort bool
	// ForTests says that the swarm is that of "ovnd test".
	ForTests bool
	Log      *slog.Logger // nil: slog.Default
}

// check returns an error if an option is invalid.
func (cfg *Config) check() error {
	if n := len(cfg.ControlSocket); n > maxSocketPath {
		return fmt.Errorf("socket path %s has %d bytes, but the path of a unix socket can have at most %d: choose a shorter --state-dir", cfg.ControlSocket, n, maxSocketPath)
	}
	if err := cmp.Or(checkDataPathPort(uint32(cfg.DataPathPort)), checkAddrPool(cfg.DefaultAddrPool, cfg.SubnetSize)); err != nil {
		return err
	}
	if _, err := genericresource.Parse(cfg.Resources); err != nil {
		return fmt.Errorf("--node-generic-resource: %w", err)
	}
	return nil
}

// A Cluster is a node's control plane. Its methods are safe for concurrent use once
// Run has been called.
type Cluster struct {
	*localNode
	// The API by subject.
	*swarmAPI
	*nodeAPI
	*networkAPI
	*serviceAPI
	*objectAPI
	*eventAPI
	*attachments
	*guestStore

	ready chan struct{}
	tasks taskSet
	// Secrets and configs of this node's tasks, in memory only.
	secrets exec.SecretsManager
	configs exec.ConfigsManager
	// See logs_streams.go.
	logListeners logListeners
	logFollowers sync.Map
	// refused has the new nodes that were too old, by ID.
	refused *lru.Cache[string, refusedNode]

	// control serialises starts and stops of the SwarmKit node.
	control sync.Mutex
	// left has the node's addresses in the last swarm that it left, and Left is set if
	// there is one.
	left startConfig
}

// compose returns a Cluster around l.
func compose(l *localNode) *Cluster {
	a := newAttachments(l)
	refused, _ := lru.New[string, refusedNode](maxRefusals) // it fails only without a size
	return &Cluster{
		refused:     refused,
		localNode:   l,
		swarmAPI:    &swarmAPI{l},
		nodeAPI:     &nodeAPI{l},
		networkAPI:  a.networks,
		serviceAPI:  &serviceAPI{localNode: l},
		objectAPI:   &objectAPI{l},
		eventAPI:    &eventAPI{l},
		attachments: a,
		guestStore:  &guestStore{localNode: l, attachments: a},
		ready:       make(chan struct{}),
		secrets:     secrets.NewManager(),
		configs:     configs.NewManager(),
	}
}

// New opens the state directory and returns a Cluster for Run. It binds no ports.
// Close releases a Cluster that is never run. A process can have one at a time.
// finder asks the swarm's nodes for their volumes, and copier moves volumes between them.
func New(cfg Config, host Host, hooks Hooks, tasks TaskRunner, finder model.VolumeFinder, copier model.VolumeCopier) (*Cluster, error) {
	if cfg.Log == nil {
		cfg.Log = slog.Default()
	}
	if cfg.Hostname == "" {
		cfg.Hostname, _ = os.Hostname()
	}
	if err := cmp.Or(cfg.check(), swarmkithooks.Check()); err != nil {
		return nil, err
	}
	if !inProcess.CompareAndSwap(false, true) {
		return nil, errors.New("this process already has a Cluster, and cannot have a second one")
	}
	c, err := newCluster(&localNode{
		cfg: cfg, log: cfg.Log, host: host, hooks: hooks, taskRunner: tasks, finder: finder, copier: copier,
		changed: make(chan struct{}),
	})
	if err != nil {
		inProcess.Store(false)
	}
	return c, err
}

// inProcess is set while the process has a Cluster.
var inProcess atomic.Bool

func newCluster(l *localNode) (*Cluster, error) {
	if err := privateDir(filepath.Dir(l.cfg.ControlSocket)); err != nil {
		return nil, fmt.Errorf("control socket: %w", err)
	}
	state, err := openState(l.cfg.StateDir)
	if err != nil {
		return nil, err
	}
	installHooks()
	if err := state.repair(l.log); err != nil {
		state.close()
		return nil, err
	}
	l.state = state
	c := compose(l)
	routeLogs(l.log, c.sessionFailed)
	active.Store(c)
	return c, nil
}

// Close releases the state directory of a Cluster that was not run.
func (c *Cluster) Close() {
	active.Store(nil)
	c.state.close()
	inProcess.Store(false)
}

// Ready returns a channel that is closed when the node is a member of its swarm and its
// API answers. A node that restarts from its state is ready after two seconds even if
// no manager answers, because its tasks continue without one. A node that has left its
// swarm is ready at once.
func (c *Cluster) Ready() <-chan struct{} { return c.ready }

// Run runs the node until ctx ends. A node with state returns to its swarm; otherwise
// it joins the swarm of Config.JoinAddr, or starts a new one. A node that has left its
// swarm, and has no JoinAddr, waits for Init or Join. Run returns an error if
// the node cannot start, and nil when ctx has ended. A node that fails later is
// restarted with growing delays; an ephemeral one returns an error when it is removed
// from its swarm. At the end Run releases this node's addresses and stops SwarmKit
// gracefully. Call Run only once.
func (c *Cluster) Run(ctx context.Context) error {
	defer c.Close()
	// SwarmKit must outlive ctx, so that the addresses can be released.
	runCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() { c.releaseLoop(runCtx) })
	wg.Go(func() { c.watchNetwork(runCtx) })
	wg.Go(func() { c.placeVolumeTasks(runCtx) })
	wg.Go(func() { (&reaper{localNode: c.localNode}).run(runCtx) })
	wg.Go(func() { (&addressRecord{localNode: c.localNode}).run(runCtx) })
	wg.Go(func() { (&heartbeatWatcher{&swarmAPI{c.localNode}}).run(runCtx) })
	wg.Go(func() { c.watchCertificate(runCtx) })
	credentials := &credentialsWatcher{localNode: c.localNode}
	wg.Go(func() { credentials.run(runCtx) })
	wg.Go(func() { (&removedWatcher{localNode: c.localNode}).run(runCtx) })
	wg.Go(func() { (&serviceWatcher{localNode: c.localNode}).run(runCtx) })

	c.mu.Lock()
	c.askedCtx, c.runCtx = ctx, runCtx
	c.mu.Unlock()
	if err := c.startFirst(ctx); err != nil {
		if ctx.Err() != nil {
			return nil
		}
		return err
	}
	c.whileMember(credentials.refresh) // a manager that has joined with autolock can only now ask for its unlock key
	close(c.ready)
	return errors.Join(c.stay(ctx), c.shutdown())
}

func (c *Cluster) shutdown() error {
	c.control.Lock()
	defer c.control.Unlock()
	c.mu.Lock()
	r := c.runner
	c.runCtx = nil
	c.mu.Unlock()
	if r == nil {
		return nil
	}
	c.EndTasks(context.Background())
	c.detachAll()
	return c.stopRunner(r)
}
