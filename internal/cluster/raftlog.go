package cluster

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state/raft"
	"github.com/moby/swarmkit/v2/manager/state/store"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/cluster/swarmkithooks"
	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/reserve"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// A swarm's only manager leads it at once when it restarts. The exception is a long raft log
// (64 KiB) behind which managers have joined or gone: raft then waits for an election, which
// takes up to 20 s. So the last manager replaces its log by a snapshot.

const (
	// compactInterval is the snapshot interval, in log entries, that makes SwarmKit write a
	// snapshot with the next entry. No user chooses it.
	compactInterval = 2
	// defaultSnapshotInterval is SwarmKit's.
	defaultSnapshotInterval = 10_000
)

// A compactor has the number of managers at its last look; 0: none yet.
type compactor struct{ managers int }

// look compacts the raft log if all other managers have gone since the last call. After an
// error the next call tries again.
func (c *compactor) look(ctx context.Context, ctl swarmapi.ControlClient, nodes []*swarmapi.Node) error {
	managers := 0
	for _, n := range nodes {
		if n.ManagerStatus != nil {
			managers++
		}
	}
	if managers == 1 && c.managers != 1 {
		if err := compact(ctx, ctl, c.managers > 1); err != nil {
			return err
		}
	}
	c.managers = managers
	return nil
}

// compact makes SwarmKit write a snapshot, if wanted, by a short snapshot interval. It
// restores the interval, also after a call that was interrupted by the end of the process.
func compact(ctx context.Context, ctl swarmapi.ControlClient, wanted bool) error {
	cl, err := getSwarm(ctx, ctl)
	if err != nil {
		return err
	}
	interval := cl.Spec.Raft.SnapshotInterval
	if interval == compactInterval {
		interval = defaultSnapshotInterval
	} else if !wanted {
		return nil
	}
	for _, next := range []uint64{compactInterval, interval} {
		spec := cl.Spec.Copy()
		spec.Raft.SnapshotInterval = next
		resp, err := ctl.UpdateCluster(ctx, &swarmapi.UpdateClusterRequest{ClusterID: cl.ID, ClusterVersion: &cl.Meta.Version, Spec: spec})
		if err != nil {
			return err
		}
		cl = resp.Cluster
	}
	return nil
}

/* A manager whose disk is full, or fails

Raft stops when its log cannot grow. SwarmKit then waits 16 s in case the node was demoted, and starts the
manager again, which fails until there is room. All that time the node would look like a worker, or like
one outside of any swarm. */

// raftStopTime is how long after it has cancelled its requests raft may take to log why it has stopped.
const raftStopTime = 500 * time.Millisecond

var errRaftDiskFull = errdefs.Unavailable(fmt.Errorf("this manager has stopped, because its disk is full and raft's log cannot grow: "+
	"free %d MiB in its state directory. It then starts again by itself. Its tasks keep running", raftSpace>>20))

// A raftFailure is a run of the manager that its disk has ended.
type raftFailure struct {
	runner *runner
	conn   *grpc.ClientConn // to that run
	fault  error            // of the disk
}

// RaftError returns an error while this node is a manager that its disk keeps from running.
func (l *localNode) RaftError() error {
	r, _ := l.current()
	st, f := r.snapshot(), l.raftFailure.Load()
	fault := reserve.Blame(l.cfg.StateDir, st.err)
	stopped := st.conn == nil && fault != nil
	if f != nil && f.runner == r {
		stopped, fault = st.conn == nil || st.conn == f.conn, f.fault
	}
	switch {
	case !stopped || l.state.isWorker():
		return nil
	case atomicfile.IsDiskFull(fault):
		return errRaftDiskFull
	}
	return errdefs.Unavailable(fmt.Errorf("this manager has stopped, because %w. It starts again when it can write there. Its tasks keep running", fault))
}

// holdSegment keeps the space of the raft log's next segment while SwarmKit does not run. etcd frees that file when it
// stops. When it starts, it frees the unused part of the current segment for a moment, and on a full disk the next
// segment would take that space.
func (d *stateDir) holdSegment() {
	if d.has(walDir) && !atomicfile.IsTemporary(d.path) {
		_ = os.Remove(d.file(walDir + "/1.tmp")) // etcd's other name for it, after a crash
		reserve.Hold(d.file(walDir+"/0.tmp"), swarmkithooks.WALSegment)
	}
}

// raftStopped records that the disk has stopped raft, and starts SwarmKit again as soon as there is room.
func (l *localNode) raftStopped(fault error) {
	if r, _ := l.current(); r != nil {
		f := &raftFailure{runner: r, conn: r.snapshot().conn, fault: fault}
		l.raftFailure.Store(f)
		l.wake()
		go l.restartWithRoom(f)
	}
}

// restartWithRoom returns when the manager runs again, or has failed anew.
func (l *localNode) restartWithRoom(f *raftFailure) {
	defer l.raftFailure.CompareAndSwap(f, nil)
	var last *grpc.ClientConn
	for restarted := false; l.raftFailure.Load() == f && !l.state.isWorker(); {
		select {
		case <-time.After(roomInterval):
		case <-f.runner.done:
			return
		}
		conn := f.runner.snapshot().conn
		isNew := conn != nil && conn != f.conn
		if isNew && conn == last { // a start that fails has a connection too, for a moment
			return
		}
		last = conn
		if !isNew && !restarted && reserve.Check(l.state.path, raftSpace) == nil {
			restarted = true
			f.runner.restart()
			wakeup.Signal(f.runner.renewed)
		}
	}
}

// explainRaftError returns [localNode.RaftError] in place of the error of a request that raft has cancelled or refused
// because it has stopped, and otherwise err.
func (l *localNode) explainRaftError(err error) error {
	timeout := time.After(raftStopTime)
	for {
		_, changed := l.current()
		if full := l.RaftError(); full != nil {
			return full
		}
		if !isRaftInterruption(err) {
			return err
		}
		select {
		case <-changed:
		case <-timeout:
			return err
		}
	}
}

// isRaftInterruption reports whether err is one of those with which raft ends its requests when it stops.
// Which one a request gets is a matter of timing. Of raft's own errors gRPC passes on only the text.
func isRaftInterruption(err error) bool {
	is := func(known error) bool { return strings.Contains(err.Error(), known.Error()) }
	return status.Code(err) == codes.Canceled || is(raft.ErrLostLeadership) || is(raft.ErrStopped)
}

// handOverTimeout is shorter than the election that a handover saves.
const handOverTimeout = 5 * time.Second

// HandOver makes another manager the leader, and returns its host name. It returns "" if this node is not
// the leader, or the only manager.
func (c *Cluster) HandOver(ctx context.Context) (leader string, err error) {
	node := c.raftNode()
	if node == nil || !node.IsLeader() || len(node.GetMemberlist()) < 2 {
		return "", nil
	}
	ctx, cancel := context.WithTimeout(ctx, handOverTimeout)
	defer cancel()
	if err := node.TransferLeadership(ctx); err != nil {
		return "", fmt.Errorf("no other manager has taken the leadership: %w", err)
	}
	leader = "another manager"
	if member := node.GetMemberlist()[node.Status().Lead]; member != nil {
		node.MemoryStore().View(func(tx store.ReadTx) {
			if n := store.GetNode(tx, member.NodeID); n != nil {
				leader = spec.Hostname(n)
			}
		})
	}
	return leader, nil
}
