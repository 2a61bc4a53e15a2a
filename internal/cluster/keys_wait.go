package cluster

import (
	"context"
	"net/netip"
	"slices"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state/store"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/cluster/inspect"
	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/text/printable"
)

/* Members for which the replacement of the keys waits

Keys come from managers alone, and a node that misses two rotations no longer understands the others. A worker that
reaches no manager just then may still serve its applications. So each rotation of a replacement waits until such
members have the last one, which their next heartbeat shows.

The replacement does not wait for a member that no other member reaches, such as a sleeping laptop, because that member
has no connections to lose. The leader counts a member as reached while gossip lists it. Right after a restore the
leader's gossip has not met the workers yet, so all workers of the backup count as reached until their first session.

The wait ends at the latest with the regular rotation after twelve hours, or when a user forces the replacement. */

// forcedRequest is the name of the request to replace all keys without waiting.
const forcedRequest = requestPrefix + "now"

// markRestored gives inspect.LabelRestored to all nodes of a backup but its manager.
func markRestored(nodes []*swarmapi.Node, manager string) {
	for _, n := range nodes {
		if n.ID == manager || n.Description == nil || n.Description.Engine == nil {
			continue
		}
		if n.Description.Engine.Labels == nil {
			n.Description.Engine.Labels = make(map[string]string)
		}
		n.Description.Engine.Labels[inspect.LabelRestored] = "true"
	}
}

// awaited returns the nodes that are not present, but that others may still reach.
func awaited(nodes []*swarmapi.Node, present func(*swarmapi.Node) bool, reached []netip.Addr) (absent []*swarmapi.Node) {
	unexplained := make(map[netip.Addr]bool, len(reached))
	for _, addr := range reached {
		unexplained[addr] = true
	}
	for _, n := range nodes {
		if !present(n) {
			absent = append(absent, n)
			continue
		}
		if behindNAT := unexplained[encap.NodeAddr(n.ID)]; !behindNAT {
			delete(unexplained, gossipAddr(n)) // a machine that has joined again is listed twice
		}
	}
	return slices.DeleteFunc(absent, func(n *swarmapi.Node) bool {
		return inspect.EngineLabel(n, inspect.LabelRestored) == "" && !unexplained[gossipAddr(n)] && !unexplained[encap.NodeAddr(n.ID)]
	})
}

// gossipAddr returns the address of a node that is not behind NAT. Docker's nodes do not tell theirs.
func gossipAddr(n *swarmapi.Node) netip.Addr {
	addr, err := netip.ParseAddr(inspect.EngineLabel(n, spec.LabelAddr))
	if err != nil {
		addr, _ = netip.ParseAddr(n.Status.Addr) // else it is invalid
	}
	return addr
}

// lacksLastKeys reports whether this leader has to wait for some node before the next rotation.
func (l *localNode) lacksLastKeys(nodes []*swarmapi.Node) bool {
	self := l.NodeID()
	return len(awaited(nodes, func(n *swarmapi.Node) bool {
		_, heard := l.heartbeats.Load(n.ID)
		return heard || n.ID == self
	}, l.hooks.Reached())) > 0
}

// AwaitedNodes returns the host names, by ID, of the nodes that are down, and for which the replacement of the swarm's
// keys waits. Only managers know of any.
func (c *Cluster) AwaitedNodes() map[string]string {
	var nodes []*swarmapi.Node
	c.view(func(tx store.ReadTx) {
		if s := readKeyState(tx); s.Pending > 0 && !s.Forced {
			nodes, _ = store.FindNodes(tx, store.All) // it fails only for other selectors
		}
	})
	if len(nodes) == 0 || !slices.ContainsFunc(nodes, c.leadsAndWaits) {
		return nil
	}
	names := make(map[string]string)
	for _, n := range awaited(nodes, inspect.IsPresumedUp, c.hooks.Reached()) {
		names[n.ID] = printable.Text(spec.Hostname(n))
	}
	return names
}

// leadsAndWaits reports whether a node is the leader, and of a version that waits.
func (c *Cluster) leadsAndWaits(n *swarmapi.Node) bool {
	raft := c.raftNode()
	if raft == nil || inspect.EngineLabel(n, model.EngineLabelKeyWait) != "true" {
		return false
	}
	member := raft.GetMemberByNodeID(n.ID)
	leader, err := raft.Leader()
	return err == nil && member != nil && member.RaftID == leader
}

// ReplaceKeys makes the leader replace all of the swarm's shared keys, without waiting for any node.
func (c *Cluster) ReplaceKeys(ctx context.Context) error {
	_, err := onManager(ctx, c.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (any, error) {
		return createResource(ctx, ctl, keysKind, forcedRequest, nil)
	})
	if status.Code(err) == codes.AlreadyExists {
		return nil
	}
	return err
}

// removeRevoked removes the workers whose removal a restore has undone. The other nodes never take a removal back, so
// their tasks would be out of reach.
func (r *reaper) removeRevoked(ctx context.Context, ctl swarmapi.ControlClient, nodes []*swarmapi.Node) {
	for _, n := range nodes {
		if n.Spec.DesiredRole != swarmapi.NodeRoleWorker || !r.hooks.IsRevoked(n.ID) {
			continue
		}
		if err := removeAndReplaceKeys(ctx, ctl, &swarmapi.RemoveNodeRequest{NodeID: n.ID, Force: true}); err == nil {
			r.log.Warn("removed a node that the restored backup had brought back", "node", n.ID, "hostname", spec.Hostname(n))
		}
	}
}
