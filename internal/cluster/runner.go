package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/allocator/networkallocator"
	swarmnode "github.com/moby/swarmkit/v2/node"
	"google.golang.org/grpc"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/reserve"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

const (
	minRestartDelay = 100 * time.Millisecond
	maxRestartDelay = 30 * time.Second

	// Raft ticks are seconds. SwarmKit asks for an election tick of ten heartbeats;
	// both are the defaults of a swarm's spec.
	heartbeatTick = 1
	electionTick  = 10
)

// A runner keeps a SwarmKit node running, from the node's start in a swarm until it
// stops or leaves the swarm.
type runner struct {
	c         *Cluster
	wasMember bool          // before its first run
	stopped   chan struct{} // closed to ask supervise to end
	done      chan struct{} // closed when supervise has ended
	ready     chan struct{} // closed at the first time that the node is ready
	// membership ends when the managers have removed this node; see endMembership.
	membership    context.Context
	endMembership context.CancelFunc
	unlocked      chan struct{} // receives after the unlock key was set
	renewed       chan struct{} // a new certificate, or room on the disk, ends the pause between two runs

	readyOnce sync.Once
	stopOnce  sync.Once
	stopErr   error // valid after done

	mu    sync.RWMutex
	st    runnerState
	retry bool // restart after failures: the node was ready once, or need not be
}

// A runnerState is the current state of a runner.
type runnerState struct {
	config  startConfig
	id      string           // of this node; empty until it is known
	node    *swarmnode.Node  // nil between two runs
	conn    *grpc.ClientConn // to the local manager; nil on a worker
	control swarmapi.ControlClient
	raft    *raftMember // of the manager behind conn; may be nil
	ready   bool        // node has been ready
	err     error       // why the last node ended

	port       *swarmPort // of the current run
	abort      func()     // ends the current run, but not the tasks
	sessionErr error      // why the agent's last session failed; nil once it has a new one
	leaderless bool       // see setLeaderless
}

func newRunner(c *Cluster, sc startConfig) *runner {
	r := &runner{
		c:         c,
		wasMember: statedir.HasSwarmState(c.state.path),
		stopped:   make(chan struct{}),
		done:      make(chan struct{}),
		ready:     make(chan struct{}),
		unlocked:  make(chan struct{}),
		renewed:   make(chan struct{}, 1),
		st:        runnerState{config: sc},
	}
	r.membership, r.endMembership = context.WithCancel(context.Background())
	return r
}

// snapshot returns the current state; the zero state for a nil runner.
func (r *runner) snapshot() runnerState {
	if r == nil {
		return runnerState{}
	}
	r.mu.RLock()
	defer r.mu.RUnlock()
	return r.st
}

func (r *runner) config() startConfig { return r.snapshot().config }

// nodeID returns this node's ID. It is cached because hooks may call this while
// SwarmKit waits for tasks to end and holds the lock of its own NodeID.
func (r *runner) nodeID() string {
	st := r.snapshot()
	if st.id != "" || st.node == nil {
		return st.id
	}
	id := st.node.NodeID()
	r.mu.Lock()
	r.st.id = id
	r.mu.Unlock()
	return id
}

func (r *runner) remotes() []string {
	node := r.snapshot().node
	if node == nil {
		return nil
	}
	self := r.nodeID()
	var addrs []string
	for _, peer := range node.Remotes() {
		if peer.NodeID != self || self == "" {
			addrs = append(addrs, peer.Addr)
		}
	}
	slices.Sort(addrs)
	return addrs
}

// update changes the state and notifies all goroutines that wait for a change.
func (r *runner) update(f func(*runnerState)) {
	r.mu.Lock()
	f(&r.st)
	r.mu.Unlock()
	r.c.wake()
}

// keepTrying makes the runner restart the node after failures even if it was never
// ready.
func (r *runner) keepTrying() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.retry = true
}

// restart makes SwarmKit start again, for example with a new certificate, which it reads only then. The tasks keep running.
// It does nothing during the node's first start.
func (r *runner) restart() {
	r.mu.RLock()
	defer r.mu.RUnlock()
	if r.retry && r.st.node != nil {
		r.st.abort()
	}
}

// waitReady waits until the node is ready for the first time. It returns the node's
// error if the node ends or is locked before that, or the cause of ctx.
func (r *runner) waitReady(ctx context.Context) error {
	for {
		_, changed := r.c.current()
		if err := r.snapshot().err; errors.Is(err, errSwarmLocked) {
			return err
		}
		select {
		case <-r.ready:
			return nil
		case <-r.done:
			return r.snapshot().err
		case <-ctx.Done():
			if err := r.snapshot().err; err != nil {
				return fmt.Errorf("%w (last error: %w)", context.Cause(ctx), err)
			}
			return context.Cause(ctx)
		case <-changed:
		}
	}
}

// stop stops the node gracefully and waits for it.
func (r *runner) stop() error {
	r.stopOnce.Do(func() { close(r.stopped) })
	<-r.done
	return r.stopErr
}

// supervise runs the node until stop is called or ctx ends. Once retry is set, it
// restarts the node after failures.
func (r *runner) supervise(ctx context.Context) {
	defer close(r.done)
	delays := backoff.New(minRestartDelay, maxRestartDelay)
	for {
		started := time.Now()
		err := r.runOnce(ctx)
		if r.membership.Err() != nil {
			err = r.c.forgetMembership()
			r.update(func(s *runnerState) { s.err = err })
			return
		}
		r.update(func(s *runnerState) { s.err = err })
		select {
		case <-r.stopped:
			r.stopErr = err
			return
		case <-ctx.Done():
			return
		default:
		}
		if errors.Is(err, errSwarmLocked) {
			if !r.waitUnlocked(ctx) {
				return
			}
			continue
		}
		r.mu.RLock()
		retry := r.retry
		r.mu.RUnlock()
		// A member starts without SwarmKit if its disk is full, so that its owner can remove data.
		waitsForDisk := reserve.Blame(r.c.state.path, err) != nil && r.wasMember
		if !retry && !managerAway(err) && !waitsForDisk {
			return
		}
		if time.Since(started) > maxRestartDelay {
			delays.Reset()
		}
		delay := delays.Next()
		switch {
		case err == nil: // see restart
		case retry || waitsForDisk:
			r.c.log.Warn("restarting the swarm node", "error", err, "delay", delay)
		case delay == minRestartDelay:
			r.c.log.Warn("no manager answers yet: waiting", "manager", r.config().joinAddr, "error", err)
		}
		select {
		case <-time.After(delay):
		case <-r.renewed:
		case <-r.stopped:
			return
		case <-ctx.Done():
			return
		}
	}
}

// runOnce runs one SwarmKit node from start to end.
func (r *runner) runOnce(ctx context.Context) error {
	sc := r.config().bound()
	if err := cmp.Or(r.c.state.forgetSelf(sc.AdvertiseAddr, sc.former), r.c.state.knowEntry(sc.JoinedBy)); err != nil {
		return err
	}
	conf, err := r.prepareRun(ctx, sc)
	if err != nil {
		return explain(err, sc)
	}
	node, err := swarmnode.New(conf)
	if err != nil {
		return explain(err, sc)
	}
	port, err := r.openPort(sc, node)
	if err != nil {
		return explain(err, sc)
	}
	defer port.end() //nolint:errcheck // read below, if the node ran
	if sc.joinAddr != "" {
		r.update(func(s *runnerState) { s.config.Joining, s.config.JoinedBy = sc.joinAddr, sc.joinAddr })
	}
	if err := r.c.state.save(r.config); err != nil {
		return fmt.Errorf("state directory: %w", err)
	}
	if err := r.prepareCertificate(ctx, sc); err != nil {
		return explain(err, sc)
	}
	r.c.state.holdSegment()
	// Stop ends the node, not a context: cancelling would lose a manager's last raft
	// messages.
	running, abort := context.WithCancel(context.WithoutCancel(ctx))
	defer abort()
	if err := node.Start(running); err != nil {
		return err
	}
	r.update(func(s *runnerState) { s.abort = abort })
	err = r.follow(ctx, node)
	r.c.state.holdSegment()
	if err != nil && statedir.HasSwarmState(r.c.state.path) && !r.c.state.isWorker() {
		err = cmp.Or(port.end(), err) // the cause, if the leader did not reach this manager
	}
	r.update(func(s *runnerState) {
		if s.ready {
			// A promoted node can fail to join raft through a manager that is being
			// demoted, and would always fail through the same one. By now it knows
			// other managers.
			s.config.joinAddr, s.config.joinToken, s.config.forceNewCluster = "", "", false
		}
		s.node, s.conn, s.control, s.raft, s.ready = nil, nil, nil, nil, false
	})
	return explain(err, sc)
}

// prepareRun finishes what a crash has interrupted, and returns SwarmKit's configuration.
func (r *runner) prepareRun(ctx context.Context, sc startConfig) (*swarmnode.Config, error) {
	d := r.c.state
	d.followUnprinted()
	joinAgain, err := d.prepareRaftLog(ctx, sc.forceNewCluster)
	if err != nil {
		return nil, err
	}
	if joinAgain {
		sc.joinAddr = cmp.Or(sc.joinAddr, d.otherPeer(sc.AdvertiseAddr), sc.JoinedBy)
	}
	return r.nodeConfig(sc)
}

// openPort opens the swarm port unless the node is known to be a worker. A node that joins may
// become one, and needs no port then.
func (r *runner) openPort(sc startConfig, node *swarmnode.Node) (*swarmPort, error) {
	protocols := map[string]func(net.Conn){renewProtocol: r.c.acceptRenewal}
	maps.Copy(protocols, r.c.host.Protocols())
	port := &swarmPort{addr: sc.ListenAddr, protocols: protocols, manager: node.Manager}
	err := port.setOpen(!r.c.state.isWorker())
	if err != nil && (sc.joinAddr == "" || statedir.HasSwarmState(r.c.state.path)) {
		return nil, err
	}
	r.update(func(s *runnerState) { s.port = port })
	return port, nil
}

// follow updates the runner's state from a running node, until the node ends by itself
// or the runner has to stop.
func (r *runner) follow(ctx context.Context, node *swarmnode.Node) error {
	r.update(func(s *runnerState) { s.node, s.ready = node, false })
	watchCtx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() { r.watch(watchCtx, node) })
	wg.Go(func() { r.followPromotions(watchCtx, node) })
	stopErr := make(chan error, 1)
	wg.Go(func() {
		select {
		case <-r.stopped:
		case <-ctx.Done():
		case <-r.membership.Done():
			r.c.EndTasks(context.WithoutCancel(ctx))
		case <-watchCtx.Done():
			return
		}
		stopCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
		defer cancel()
		stopErr <- node.Stop(stopCtx)
	})
	err := r.waitEnd(node, stopErr)
	cancel()
	wg.Wait()
	return err
}

// waitEnd waits until the node has ended or its Stop has failed.
func (r *runner) waitEnd(node *swarmnode.Node, stopErr <-chan error) error {
	ended := make(chan error, 1)
	go func() { ended <- node.Err(context.Background()) }()
	select {
	case err := <-ended:
		return err
	case err := <-stopErr:
		if err != nil {
			return fmt.Errorf("the swarm node did not stop within %v: %w", stopTimeout, err)
		}
		<-ended //nolint:errcheck // Stop returned because the node ended; its error is not news
		return nil
	}
}

func (r *runner) nodeConfig(sc startConfig) (*swarmnode.Config, error) {
	pool, subnetSize := networkPool(&sc)
	conf := &swarmnode.Config{
		Hostname:           r.c.cfg.Hostname,
		StateDir:           r.c.state.path,
		JoinAddr:           sc.joinAddr,
		JoinToken:          sc.joinToken,
		ForceNewCluster:    sc.forceNewCluster,
		ListenControlAPI:   r.c.cfg.ControlSocket,
		ListenRemoteAPI:    unusedListenAddr(sc.ListenAddr).String(),
		AdvertiseRemoteAPI: sc.AdvertiseAddr.String(),
		NetworkProvider:    newNetworkProvider(),
		NetworkConfig: &networkallocator.Config{
			DefaultAddrPool: pool,
			SubnetSize:      subnetSize,
			VXLANUDPPort:    uint32(sc.DataPathPort),
		},
		Executor:      &executor{c: r.c, advertise: sc.AdvertiseAddr.Addr()},
		UnlockKey:     r.c.state.startKey(),
		HeartbeatTick: heartbeatTick,
		ElectionTick:  electionTick,
	}
	if sc.availability != "" {
		a, ok := swarmapi.NodeSpec_Availability_value[strings.ToUpper(string(sc.availability))]
		if !ok {
			return nil, invalid("invalid Availability: %q", sc.availability)
		}
		conf.Availability = swarmapi.NodeSpec_Availability(a)
	}
	return conf, nil
}

// A watchedNode has the methods of a SwarmKit node that watch needs.
type watchedNode interface {
	Ready() <-chan struct{}
	NodeID() string
	ListenControlSocket(context.Context) <-chan *grpc.ClientConn
}

// watch follows the node's connection to the local manager, and records when the node
// is ready. A manager has its connection by then, so that the first request after a join
// does not take it for a worker.
func (r *runner) watch(ctx context.Context, node watchedNode) {
	early, cancel := context.WithCancel(ctx)
	r.followConn(early, node.ListenControlSocket(early), node.Ready())
	cancel()
	if ctx.Err() != nil {
		return
	}
	// The first channel may deliver the latest connection late, a new one has it at once.
	conns := node.ListenControlSocket(ctx)
	r.setConn(<-conns)
	r.setReady(node.NodeID())
	r.followConn(ctx, conns, nil)
}

// followConn records connections to the local manager until end is closed or ctx ends.
func (r *runner) followConn(ctx context.Context, conns <-chan *grpc.ClientConn, end <-chan struct{}) {
	for {
		select {
		case conn, ok := <-conns:
			if !ok {
				return
			}
			r.setConn(conn)
		case <-end:
			return
		case <-ctx.Done():
			return // conns is closed late: only at the next change
		}
	}
}

func (r *runner) setReady(id string) {
	r.mu.Lock()
	r.retry = true
	r.st.id, r.st.ready, r.st.err = id, true, nil
	r.st.config.Joining, r.st.config.Left = "", false
	r.mu.Unlock()
	if err := r.c.state.save(r.config); err != nil {
		r.c.log.Warn("cannot save this node's addresses: name them on the command line after a restart", "error", err)
	}
	// Only a new swarm has this key: see createCA. Its removal also syncs the directory of the certificates.
	if err := atomicfile.Remove(r.c.state.certPaths().RootCA.Key); err != nil {
		r.c.log.Warn("cannot sync this node's certificate to disk: a power cut may lose it", "error", err)
	}
	r.readyOnce.Do(func() { close(r.ready) })
	r.c.wake()
}

// setConn records the connection to the local manager; nil on a worker.
func (r *runner) setConn(conn *grpc.ClientConn) {
	var member *raftMember
	if node := r.snapshot().node; node != nil && conn != nil {
		var err error
		if member, err = adoptRaft(node, r.snapshot().raft, r.c.log); err != nil {
			r.c.log.Error("raft runs without PreVote: failover is slow, and this manager may cause an election after it was cut off", "error", err)
		}
	}
	r.update(func(s *runnerState) {
		s.conn, s.control, s.raft, s.leaderless = conn, nil, member, false
		if conn != nil {
			s.control = swarmapi.NewControlClient(conn)
		}
	})
}

// configured records the node's ID and the swarm's data path port. manager is set if the node is one
// or is about to become one.
func (r *runner) configured(id string, dataPathPort uint16, manager bool) {
	if port := r.snapshot().port; port != nil {
		if err := port.setOpen(manager); err != nil {
			r.c.log.Error("this node cannot be a manager", "error", explain(err, r.config()))
		}
	}
	r.mu.Lock()
	r.st.id = id
	fresh := r.st.config.DataPathPort != dataPathPort
	r.st.config.DataPathPort = dataPathPort
	r.mu.Unlock()
	if !fresh {
		return
	}
	if err := r.c.state.save(r.config); err != nil {
		r.c.log.Warn("cannot save the swarm's data path port", "error", err)
	}
}
