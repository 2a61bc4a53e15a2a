package node

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/guest/sidecar"
	"github.com/ovnd/ovnd/internal/tcp/handover"
	"github.com/ovnd/ovnd/internal/wakeup"
	"github.com/ovnd/ovnd/node/internal/overlay"
	"github.com/ovnd/ovnd/node/internal/subsystem"
)

// subsystems are the subsystems that run as long as the process.
type subsystems struct {
	swarm, membership *subsystem.Subsystem
	// The subsystems to which clients connect; nil: not started.
	sandboxes, names, api *subsystem.Subsystem
}

// runSubsystems starts the subsystems in order, waits, and stops them in the
// reverse order.
func (n *Node) runSubsystems(ctx context.Context, ready func()) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	fresh := !statedir.HasSwarmState(n.dirs.ClusterDir())
	if fresh {
		if err := n.forgetSwarm(); err != nil {
			return err
		}
	}
	flows := subsystem.Start(ctx, "flow log", func(ctx context.Context) error { n.flows.Run(ctx); return nil })
	defer flows.Stop(flowSaveTimeout) //nolint:errcheck // a disk that hangs must not keep the node
	s := &subsystems{
		swarm:      subsystem.Start(ctx, "swarm", n.cluster.Run),
		membership: subsystem.Start(ctx, "membership", n.runMembership),
	}
	started := n.waitStarted(ctx, s)
	var err error
	if started {
		err = n.openSockets(ctx, s)
	}
	if started && err == nil {
		n.serve(ctx, s, ready)
	} else if fresh && ctx.Err() == nil {
		n.undoJoin(s.swarm)
	}
	return errors.Join(err, n.stop(s))
}

// waitStarted waits until the node is in its swarm with data path and gossip, or stays
// outside because it has left its last one. It returns false if the node is told to stop
// first, or if a subsystem ends, whose error stop returns.
func (n *Node) waitStarted(ctx context.Context, s *subsystems) bool {
	select {
	case <-n.swarm.joined:
		return true
	case <-s.swarm.Done():
	case <-s.membership.Done():
	case <-n.stopping:
	case <-ctx.Done():
	}
	return false
}

// serve returns when the node is told to stop or a subsystem ends. It calls ready when a
// manager can answer requests for the swarm, which may be later than its first task needs
// the node.
func (n *Node) serve(ctx context.Context, s *subsystems, ready func()) {
	stopHandover := n.serveHandover()
	defer func() { stopHandover() }()
	ended := subsystem.AnyEnded(s.running()...)
	select {
	case <-n.cluster.Ready():
	case <-ctx.Done():
		return
	case <-n.stopping:
		return
	case <-ended:
		return
	}
	ready()
	address := subsystem.Start(ctx, "address", n.watchAddress)
	defer address.Stop(apiTimeout) //nolint:errcheck // it returns none
	n.log.Info("node is ready", "node", n.cluster.NodeID(), "after", time.Since(n.started).Round(time.Millisecond), "api", n.paths.APISocket)
	for {
		select {
		case <-n.newRuntimeDir:
			stopHandover()
			stopHandover = n.serveHandover()
			continue
		case <-ctx.Done():
		case <-n.stopping:
		case <-ended:
		}
		return
	}
}

// serveHandover offers the sockets of published ports to the next process.
func (n *Node) serveHandover() (stop func()) {
	stop, err := handover.Serve(n.paths.RuntimeDir)
	if err != nil {
		n.log.Warn("published ports will refuse clients during an upgrade", "error", err)
	}
	return stop
}

// adoptRuntimeDir hides a runtime directory that was removed and created again from tasks, and tells serve.
func (n *Node) adoptRuntimeDir() {
	n.dirs.Protect()
	wakeup.Signal(n.newRuntimeDir)
}

// running returns the subsystems that were started.
func (s *subsystems) running() []*subsystem.Subsystem {
	all := []*subsystem.Subsystem{s.swarm, s.membership, s.sandboxes, s.names, s.api}
	return slices.DeleteFunc(all, func(one *subsystem.Subsystem) bool { return one == nil })
}

// undoJoin leaves a swarm that the node has joined but whose networks it cannot serve,
// so that the next start joins again.
func (n *Node) undoJoin(swarm *subsystem.Subsystem) {
	if wakeup.Closed(swarm.Done()) {
		return // never joined
	}
	ctx, cancel := context.WithTimeout(context.Background(), clusterTimeout)
	defer cancel()
	if err := n.cluster.Undo(ctx); err != nil {
		n.log.Warn("the swarm still lists this node: remove it on a manager with \"ovnd node rm\"", "error", err)
	}
}

// stop stops the subsystems in the reverse order of their start, and returns
// their errors.
func (n *Node) stop(s *subsystems) error {
	n.log.Info("node is stopping")
	n.cfg.Sidecar.Life.SetStopping()
	began := time.Now()
	n.drainTasks(s)
	n.handOver()
	n.endTasks()
	if s.api != nil { // else its start has failed, and no port is open
		time.Sleep(n.cfg.Sidecar.StopDelay - time.Since(began))
	}
	err := errors.Join(n.closeSockets(s), s.membership.Stop(sandboxTimeout+overlay.StopTimeout))
	if n.cfg.Ephemeral {
		n.undoJoin(s.swarm)
	}
	return errors.Join(err, s.swarm.Stop(clusterTimeout))
}

// drainTasks waits for the drain delays of tasks, while the whole node still works. If a subsystem has failed, they
// cannot serve anybody.
func (n *Node) drainTasks(s *subsystems) {
	hasFailed := slices.ContainsFunc(s.running(), func(one *subsystem.Subsystem) bool { return wakeup.Closed(one.Done()) })
	if s.api != nil && !hasFailed {
		n.cluster.DrainTasks(context.Background())
	}
}

// DrainDelay returns how long the node would wait for the drain delays of its tasks if it began to stop now.
func (n *Node) DrainDelay() time.Duration {
	if n.cluster == nil { // a guest has none
		return 0
	}
	return n.cluster.DrainDelay()
}

// handOver lets the other managers take over before this one stops: first the leadership, so that the swarm waits for no
// election, and then its sidecars, whose move needs a leader.
func (n *Node) handOver() {
	ctx, cancel := context.WithTimeout(context.Background(), n.cfg.Sidecar.Drain())
	defer cancel()
	if _, err := n.cluster.HandOver(ctx); err != nil {
		n.log.Info("cannot hand the leadership over: the other managers will elect a leader", "error", err)
	}
	if g := n.gateway.Load(); g != nil {
		g.Leave(ctx)
	}
}

// closeSockets stops the subsystems to which clients and sandboxes connect.
func (n *Node) closeSockets(s *subsystems) error {
	var errs []error
	for _, socket := range []*subsystem.Subsystem{s.api, s.names, s.sandboxes} {
		if socket == nil {
			continue
		}
		if socket == s.sandboxes {
			n.sandboxd.Goodbye()
		}
		errs = append(errs, socket.Stop(apiTimeout))
	}
	return errors.Join(errs...)
}

// endTasks stops the tasks of services while the node can still inform the other nodes.
func (n *Node) endTasks() {
	longerDrain := max(n.cfg.Sidecar.Drain()-sidecar.DefaultDrainTimeout, 0)
	ctx, cancel := context.WithTimeout(context.Background(), clusterTimeout+longerDrain)
	defer cancel()
	var all sync.WaitGroup
	all.Go(func() { n.containers.StopAll(ctx) })
	n.cluster.EndTasks(ctx)
	all.Wait()
}

// openSockets opens the sockets for clients and sandboxes.
func (n *Node) openSockets(ctx context.Context, s *subsystems) (err error) {
	s.sandboxes = subsystem.Start(ctx, "sandboxes", n.sandboxd.Run)
	go n.containers.Resume(ctx)
	if n.cfg.DNSAddr.IsValid() {
		if s.names, err = n.openNames(ctx); err != nil {
			return err
		}
	}
	s.api, err = n.openAPI(ctx)
	return err
}
