package cluster

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state/store"
	"google.golang.org/grpc"

	"github.com/ovnd/ovnd/internal/model"
)

/* Tasks and a node whose disk cannot be written

Such a node lists no network drivers, so that the scheduler of any version passes it over for each task with a network.
Its running tasks stay. The only node of a swarm keeps its drivers: no other node could take a task, and the addresses of
its proxies are tasks too.

Other tasks wait on the node. Its agent cannot report why, because it records each report on the disk first. So the
managers take the reason from the node's warnings.

On a stalled disk the first such task blocks the agent. It then sends no new description, but its heartbeats go on, and
the node would attract tasks for good. So the warning does not wait for the agent: see diskReporter. */

// diskReportInterval is the least time between two looks of a diskReporter.
const diskReportInterval = 4 * time.Second

// A diskReporter tells the managers when the warning about this node's disk has changed.
type diskReporter struct {
	executor atomic.Pointer[executor]                 // of the running agent
	recorded atomic.Pointer[swarmapi.NodeDescription] // as the managers have it
	busy     atomic.Bool
}

// interceptOwnHeartbeats starts a report after a heartbeat, which has the connection and the ID of the agent's session.
func interceptOwnHeartbeats(next grpc.UnaryClientInterceptor) grpc.UnaryClientInterceptor {
	return func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		err := next(ctx, method, req, reply, cc, invoke, opts...)
		beat, isBeat := req.(*swarmapi.HeartbeatRequest)
		if c := active.Load(); isBeat && err == nil && c != nil && !c.disk.busy.Swap(true) {
			go func() {
				if err := c.disk.report(cc, beat.SessionID); err != nil {
					c.log.Debug("cannot tell the managers about the disk", "error", err)
				}
				time.AfterFunc(diskReportInterval, func() { c.disk.busy.Store(false) })
			}()
		}
		return err
	}
}

// report sends the node's description if the managers have another warning about its disk. A request with the ID
// of a running session only replaces the description, and the end of its stream does not end that session.
func (r *diskReporter) report(cc *grpc.ClientConn, sessionID string) error {
	recorded := r.recorded.Load()
	if recorded == nil || recorded.Engine == nil {
		return nil
	}
	e := r.executor.Load()
	if !e.c.host.DiskFails() && diskWarning(recorded.Engine.Labels) == "" {
		return nil // without building all labels and warnings
	}
	next := recorded.Copy() // the agent adds other fields to the executor's description
	next.Engine = e.engine()
	if diskWarning(next.Engine.Labels) == diskWarning(recorded.Engine.Labels) {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), diskReportInterval)
	defer cancel()
	stream, err := swarmapi.NewDispatcherClient(cc).Session(ctx, &swarmapi.SessionRequest{SessionID: sessionID, Description: next})
	if err == nil {
		_, err = stream.Recv()
	}
	if err == nil {
		r.recorded.CompareAndSwap(recorded, next)
	}
	return err
}

// refusal returns the warning for which the scheduler passes this node over, or "".
func (r *diskReporter) refusal() string {
	if d := r.recorded.Load(); d != nil && d.Engine != nil && len(d.Engine.Plugins) == 0 {
		return diskWarning(d.Engine.Labels)
	}
	return ""
}

// isOnlyNode reports whether this node is the manager of a swarm without other nodes.
func (l *localNode) isOnlyNode() (only bool) {
	if node := l.raftNode(); node != nil {
		node.MemoryStore().View(func(tx store.ReadTx) {
			all, _ := store.FindNodes(tx, store.All) // it fails only for other selectors
			only = len(all) <= 1
		})
	}
	return only
}

// diskWarning returns the warning about a node's disk among its engine labels, or "".
func diskWarning(labels map[string]string) string {
	for line := range strings.Lines(labels[model.LabelWarnings]) {
		if strings.HasPrefix(line, model.DiskWarning) {
			return strings.TrimSpace(line)
		}
	}
	return ""
}

// explainDisks adds the reason to tasks that wait because of a node's disk.
func explainDisks(ctx context.Context, ctl swarmapi.ControlClient, tasks []*swarmapi.Task) error {
	waiting := slices.DeleteFunc(slices.Clone(tasks), func(t *swarmapi.Task) bool {
		isOnNode := t.NodeID != "" && t.Status.State <= swarmapi.TaskStateAccepted && t.Status.Err == ""
		// "missing plugin" is the scheduler's reason for passing over a node that lists no network drivers.
		return t.DesiredState > swarmapi.TaskStateRunning || !isOnNode && !strings.Contains(t.Status.Err, "missing plugin")
	})
	if len(waiting) == 0 {
		return nil
	}
	nodes, err := ctl.ListNodes(ctx, &swarmapi.ListNodesRequest{Filters: &swarmapi.ListNodesRequest_Filters{Labels: map[string]string{model.LabelWarnings: ""}}})
	if err != nil {
		return err
	}
	for _, n := range nodes.Nodes {
		warning := diskWarning(n.Description.Engine.Labels) // the filter passes only nodes with an engine
		for _, t := range waiting {
			if warning != "" && (t.NodeID == n.ID || t.NodeID == "") {
				t.Status.Err = fmt.Sprintf("node %s: %s", n.Description.Hostname, warning)
			}
		}
	}
	return nil
}
