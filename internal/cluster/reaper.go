package cluster

import (
	"context"
	"errors"
	"log/slog"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/controlapi"
	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/internal/cluster/inspect"
	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/cluster/swarmkithooks"
	"github.com/ovnd/ovnd/internal/cluster/volumes"
	"github.com/ovnd/ovnd/internal/wakeup"
)

const (
	// LabelEphemeral is "true" on nodes that never return under their ID after they
	// have ended.
	LabelEphemeral = inspect.LabelEphemeral
	// ephemeralLeft is the value of LabelEphemeral on a node that has reported that it
	// left.
	ephemeralLeft = "left"
)

// A killed node is down after 11 s. With these values it is removed, and its addresses
// are released, within a minute.
var (
	// reapDelay is how long an ephemeral node is down before its removal.
	reapDelay = 20 * time.Second
	// reapInterval is how often the nodes are checked.
	reapInterval = time.Second
)

// A reaper cleans up after nodes that have gone.
type reaper struct {
	*localNode
	ended []string // see reportEndedTasks
}

// run removes ephemeral workers that have left or stay down, while this node is the
// leader, until ctx ends. Otherwise their addresses would never be released. It does not
// remove managers, which takes a majority of the others. The last manager compacts its log, and
// the leader rotates the swarm's keys, lets waiting updates go on, and reports the tasks that have ended with their node.
func (r *reaper) run(ctx context.Context) {
	down, log, keys := make(downNodes), compactor{}, keyRotator{}
	for range wakeup.AlignedTicks(ctx.Done(), reapInterval) {
		if !r.IsManager() {
			clear(down)
			log, keys = compactor{}, keyRotator{}
			r.reportEndedTasks(nil)
			r.heartbeats.Clear()
			continue
		}
		if m := r.manager(); m != nil {
			swarmkithooks.ForgetVotes(m)
			swarmkithooks.StopKeyManager(m)
		}
		if node := r.raftNode(); node == nil || !node.IsLeader() {
			keys = keyRotator{}
			r.reportEndedTasks(nil)
			r.heartbeats.Clear()
		}
		_, err := onManager(ctx, r.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (struct{}, error) {
			resp, err := r.listNodes(ctx, ctl)
			if err != nil {
				return struct{}{}, err
			}
			down.remove(ctx, r.log, ctl, down.due(resp.Nodes, r.NodeID(), time.Now()))
			if node := r.raftNode(); node != nil && node.IsLeader() {
				r.removeRevoked(ctx, ctl, resp.Nodes)
				r.rotateKeys(&keys, node.MemoryStore(), resp.Nodes)
				err = errors.Join(releaseLostAddrs(node.MemoryStore(), resp.Nodes), volumes.ReviewUpdates(node.MemoryStore()))
				r.reportEndedTasks(endedTasks(node.MemoryStore(), resp.Nodes, r.ended))
			}
			return struct{}{}, errors.Join(err, log.look(ctx, ctl, resp.Nodes))
		})
		if err != nil && ctx.Err() == nil {
			r.log.Debug("cannot check for nodes that are down", "error", err)
		}
	}
}

func (r *reaper) rotateKeys(keys *keyRotator, s *store.MemoryStore, nodes []*swarmapi.Node) {
	if rotated, err := keys.look(s, nodes, time.Now(), func() bool { return r.lacksLastKeys(nodes) }); err != nil {
		r.log.Warn("cannot rotate the swarm's keys yet", "error", err)
	} else if rotated {
		r.heartbeats.Clear()
		r.log.Info("rotated the swarm's keys")
	}
}

// listNodes asks the leader. That one answers itself without gRPC, which would take a quarter of an idle node's CPU time.
func (r *reaper) listNodes(ctx context.Context, ctl swarmapi.ControlClient) (*swarmapi.ListNodesResponse, error) {
	if node := r.raftNode(); node != nil && node.IsLeader() {
		return controlapi.NewServer(node.MemoryStore(), node, nil, nil, nil).ListNodes(ctx, &swarmapi.ListNodesRequest{})
	}
	return ctl.ListNodes(ctx, &swarmapi.ListNodesRequest{})
}

// downNodes has the ephemeral workers that are down, and the times at which this node
// noticed.
type downNodes map[string]time.Time

// remove removes nodes from the swarm. Those that it cannot remove stay due.
func (d downNodes) remove(ctx context.Context, log *slog.Logger, ctl swarmapi.ControlClient, due []*swarmapi.Node) {
	for _, n := range due {
		_, err := ctl.RemoveNode(ctx, &swarmapi.RemoveNodeRequest{NodeID: n.ID, Force: true})
		if err != nil {
			log.Info("cannot remove an ephemeral node yet", "node", n.ID, "error", err)
			continue
		}
		delete(d, n.ID)
		log.Info("removed an ephemeral node and released its addresses", "node", n.ID, "hostname", spec.Hostname(n))
	}
}

// due updates d and returns the nodes to remove: those down for reapDelay, and those that
// have reported their end.
func (d downNodes) due(nodes []*swarmapi.Node, self string, now time.Time) []*swarmapi.Node {
	var due []*swarmapi.Node
	seen := make(map[string]bool, len(d))
	leading := false
	for _, n := range nodes {
		if n.ID == self && n.ManagerStatus != nil && n.ManagerStatus.Leader {
			leading = true
		}
		label := inspect.EngineLabel(n, LabelEphemeral)
		left, down := label == ephemeralLeft, label == "true" && n.Status.State == swarmapi.NodeStatus_DOWN
		gone := left || down
		if n.ManagerStatus != nil || !gone {
			continue
		}
		seen[n.ID] = true
		since, known := d[n.ID]
		if !known {
			d[n.ID], since = now, now
		}
		if left || now.Sub(since) >= reapDelay {
			due = append(due, n)
		}
	}
	for id := range d {
		if !seen[id] {
			delete(d, id)
		}
	}
	if !leading { // a new leader counts from its own start
		clear(d)
		return nil
	}
	return due
}
