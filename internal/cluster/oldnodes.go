package cluster

import (
	"context"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/ca"
	"github.com/moby/swarmkit/v2/manager/state/store"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/proc/buildinfo"
)

/* New nodes of a release that is too old

A node first names its version when it asks for a session, so that is where a manager refuses it. It refuses only a node
that has never had a session, and has no vote in raft. Any other may run tasks or be needed for the quorum: the other nodes
warn of it instead.

A new manager asks to join raft at the same time, so that request waits a moment for the verdict. A new worker only logs
the refusal, and tells its user that no manager has answered. So the manager shows the reason too. */

const (
	// maxRefusals limits the refused nodes that a manager remembers, and refusalTTL the time for which it warns of each.
	maxRefusals = 8
	refusalTTL  = 5 * time.Minute
	// verdictTimeout limits the wait for a new manager's session. SwarmKit's agent may ask its own manager, which answers
	// only after the join.
	verdictTimeout = time.Second
)

// A refusedNode is why and when a node was last refused.
type refusedNode struct {
	reason error
	at     time.Time
}

// interceptOldNodes refuses the first session of a node that is too old.
func interceptOldNodes(next grpc.StreamServerInterceptor) grpc.StreamServerInterceptor {
	return func(server any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
		if c := active.Load(); c != nil && info.FullMethod == "/docker.swarmkit.v1.Dispatcher/Session" {
			stream = &checkedSession{ServerStream: stream, c: c}
		}
		return next(server, stream, info, handler)
	}
}

// A checkedSession is a stream whose request has to pass checkNewNode.
type checkedSession struct {
	grpc.ServerStream
	c *Cluster
}

// RecvMsg implements [grpc.ServerStream].
func (s *checkedSession) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	if req, ok := m.(*swarmapi.SessionRequest); ok {
		return s.c.checkNewNode(s.Context(), req.Description)
	}
	return nil
}

// checkNewNode returns the refusal of a request for a session, or nil.
func (c *Cluster) checkNewNode(ctx context.Context, d *swarmapi.NodeDescription) error {
	caller, err := ca.RemoteNode(ctx)
	if err != nil || d == nil || d.Engine == nil || !model.IsOldNode(d.Engine.EngineVersion, d.Engine.Labels) || !c.isNewNode(caller.NodeID) {
		return nil
	}
	refusal := buildinfo.TooOld("node "+directory.CleanHostname(d.Hostname), directory.CleanHostname(d.Engine.EngineVersion))
	if !c.refused.Contains(caller.NodeID) {
		c.log.Warn("refused a new node", "node", caller.NodeID, "error", refusal)
	}
	c.refused.Add(caller.NodeID, refusedNode{refusal, time.Now()})
	return status.Error(codes.FailedPrecondition, refusal.Error())
}

// checkNewManager returns the refusal of a node that asks to join raft, or nil.
func (c *Cluster) checkNewManager(ctx context.Context, nodeID string) error {
	ctx, cancel := context.WithTimeout(ctx, verdictTimeout)
	defer cancel()
	for c.isNewNode(nodeID) {
		if r, ok := c.refused.Peek(nodeID); ok {
			return status.Error(codes.FailedPrecondition, r.reason.Error())
		}
		if !backoff.Sleep(ctx, memberPoll) {
			break
		}
	}
	return nil
}

// isNewNode reports whether this manager knows a node that has never had a session, and has no vote in raft.
func (c *Cluster) isNewNode(nodeID string) (isNew bool) {
	if raft := c.raftNode(); raft != nil && raft.GetMemberByNodeID(nodeID) == nil {
		c.view(func(tx store.ReadTx) {
			n := store.GetNode(tx, nodeID)
			isNew = n != nil && n.Description == nil
		})
	}
	return isNew
}

// RefusalWarnings names the new nodes that this manager has just refused.
func (c *Cluster) RefusalWarnings() (warnings []types.Warning) {
	for _, r := range c.refused.Values() {
		if time.Since(r.at) < refusalTTL {
			warnings = append(warnings, types.Warning{
				Code: types.WarnOldNode, Level: types.LevelWarning, Cause: "A node has failed to join: " + r.reason.Error(),
				Remedy: `Let it join again with this version, and remove the entry without a host name with "ovnd node rm --force"`,
			})
		}
	}
	return warnings
}
