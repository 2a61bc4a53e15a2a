package cluster

import (
	"context"
	"fmt"
	"time"

	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/ca"
	"github.com/moby/swarmkit/v2/manager/state/raft"
	"github.com/moby/swarmkit/v2/manager/state/store"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/wakeup"
)

/* Interrupted promotions and demotions

A node with a manager's certificate and no raft log asks the leader to join raft. After a crash that would end the
quorum of a small swarm in two ways:

  - The leader has added its second manager, which has not stored the answer. Now the leader lacks that vote, and
    without a leader nobody answers again. So one of two managers answers the other without being the leader. Its log
    has all committed entries, so a vote from an empty log cannot lose one.
  - A demoted node has deleted its log, but lacks its new certificate. The leader would add it again, and the node would
    delete its log once more when the certificate arrives. So its request waits until the node withdraws it. */

// memberPoll is the time between two looks at raft's members. SwarmKit reports no event for all changes.
const memberPoll = 10 * time.Millisecond

// withdrawPoll is the time between two checks whether a node that asks to join raft has become a worker.
const withdrawPoll = 100 * time.Millisecond

// interceptOwnJoin prepares this node's request to join raft, and withdraws it if the node becomes a worker.
func interceptOwnJoin(next grpc.UnaryClientInterceptor) grpc.UnaryClientInterceptor {
	return func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		_, isJoin := req.(*swarmapi.JoinRequest)
		_, isForwarded := grpc.Method(ctx)
		c := active.Load()
		if !isJoin || isForwarded || c == nil {
			return next(ctx, method, req, reply, cc, invoke, opts...)
		}
		// From now on the quorum may need this node, and so its certificate and the key of its log.
		if err := c.state.syncFiles(); err != nil {
			return err
		}
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		go func() {
			defer cancel()
			for backoff.Sleep(ctx, withdrawPoll) {
				if c.hasBecomeWorker() {
					return
				}
			}
		}()
		if err := next(ctx, method, req, reply, cc, invoke, opts...); err != nil || c.state.hasLogDir() {
			return err
		}
		return c.state.dropRaftLog()
	}
}

// hasBecomeWorker reports whether SwarmKit is stopping this node's manager because the node has a worker's certificate.
// The certificate's file changes a moment earlier, and a join that fails in that moment ends the whole node.
func (l *localNode) hasBecomeWorker() bool {
	r, _ := l.current()
	node := r.snapshot().node
	return node != nil && node.Manager() == nil && l.state.isWorker()
}

// interceptJoins passes another node's request to join raft on to SwarmKit when that is safe, or answers it.
func interceptJoins(next grpc.UnaryServerInterceptor) grpc.UnaryServerInterceptor {
	return func(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		join, isJoin := req.(*swarmapi.JoinRequest)
		c := active.Load()
		if !isJoin || c == nil {
			return next(ctx, req, info, handler)
		}
		caller, err := ca.RemoteNode(ctx)
		if err != nil || !isManagerCall(ctx, caller) { // SwarmKit refuses it
			return next(ctx, req, info, handler)
		}
		if err := c.checkNewManager(ctx, caller.NodeID); err != nil {
			return nil, err
		}
		for {
			switch node := c.raftNode(); {
			case node == nil:
			case hasLeader(node) && !isDemoted(node, caller.NodeID):
				return next(ctx, req, info, handler)
			case !hasLeader(node) && caller.ForwardedBy == nil:
				if resp := repeatJoinAnswer(node, caller.NodeID, join.Addr); resp != nil {
					return resp, nil
				}
			}
			if !backoff.Sleep(ctx, 5*memberPoll) {
				return nil, status.Error(codes.Unavailable, errNoLeader.Error())
			}
		}
	}
}

// isManagerCall reports whether a connection has a manager's certificate. TLS has checked that it is of this swarm's CA.
func isManagerCall(ctx context.Context, caller ca.RemoteNodeInfo) bool {
	_, err := ca.AuthorizeOrgAndRole(ctx, caller.Organization, nil, ca.ManagerRole)
	return err == nil
}

func hasLeader(node *raft.Node) bool {
	_, err := node.Leader()
	return err == nil
}

func isDemoted(node *raft.Node, nodeID string) (demoted bool) {
	node.MemoryStore().View(func(tx store.ReadTx) {
		n := store.GetNode(tx, nodeID)
		demoted = n != nil && n.Spec.DesiredRole == swarmapi.NodeRoleWorker
	})
	return demoted
}

// repeatJoinAnswer returns what a leader has answered to the other of two managers, or nil if the caller is not that one.
func repeatJoinAnswer(node *raft.Node, nodeID, addr string) *swarmapi.JoinResponse {
	st, members := node.Status(), node.GetMemberlist()
	resp := new(swarmapi.JoinResponse)
	for id, m := range members {
		resp.Members = append(resp.Members, &swarmapi.RaftMember{RaftID: id, NodeID: m.NodeID, Addr: m.Addr})
		if id != st.ID && m.NodeID == nodeID && m.Addr == addr {
			resp.RaftID = id
		}
	}
	if isReplaying := st.Applied < st.Commit; isReplaying || len(members) != 2 || resp.RaftID == 0 {
		return nil
	}
	return resp
}

// awaitDemotion returns when raft no longer needs the vote of a node that is to be a worker. SwarmKit acknowledges a
// demotion earlier, and the user may then switch the node off. node is the local manager's, and may be nil.
func (l *localNode) awaitDemotion(node *raft.Node, demoted *swarmapi.Node) error {
	if node == nil || len(node.GetMemberlist()) == 1 {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	for {
		if node.GetMemberByNodeID(demoted.ID) == nil && node.IsMember() {
			return nil
		}
		if demoted.ID == l.NodeID() && (wakeup.Closed(node.RemovedFromRaft) || l.state.isWorker()) {
			return nil
		}
		if !backoff.Sleep(ctx, memberPoll) {
			return errdefs.Unavailable(fmt.Errorf(`node %s is being demoted, but the quorum still counts on it: `+
				`keep the managers running until "docker node ls" shows no manager status for it`, spec.Hostname(demoted)))
		}
	}
}
