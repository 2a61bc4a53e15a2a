package cluster

import (
	"context"
	"strings"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/ca"
	"github.com/moby/swarmkit/v2/manager/state/store"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

/* Streams of removed nodes

SwarmKit checks a node's certificate when a request begins. A stream that is open goes on after the node's removal, and
the session's stream would bring it every new key.

So a manager checks again for each message. That needs no timing: the leader makes a new key only when its store has the
removal, and all keys leave through the leader's own streams, also those that another manager forwards. */

// interceptRemoved makes each stream of a manager end when its node is removed.
func interceptRemoved(next grpc.StreamServerInterceptor) grpc.StreamServerInterceptor {
	return func(server any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
		c := active.Load()
		node, err := ca.RemoteNode(stream.Context()) // the local socket has no certificate
		// Raft refuses removed managers itself.
		if c != nil && err == nil && !strings.HasPrefix(info.FullMethod, "/docker.swarmkit.v1.Raft/") {
			stream = &memberStream{ServerStream: stream, nodeID: node.NodeID, removed: c.hasRemoved}
		}
		return next(server, stream, info, handler)
	}
}

// A memberStream carries messages as long as its node is a member.
type memberStream struct {
	grpc.ServerStream
	nodeID  string
	removed func(nodeID string) bool
}

// SendMsg implements [grpc.ServerStream].
func (s *memberStream) SendMsg(m any) error {
	if err := s.check(); err != nil {
		return err
	}
	return s.ServerStream.SendMsg(m)
}

// RecvMsg implements [grpc.ServerStream].
func (s *memberStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	return s.check()
}

// check returns SwarmKit's own error for a removed node, which agents recognise.
func (s *memberStream) check() error {
	if s.removed(s.nodeID) {
		return status.Errorf(codes.PermissionDenied, "Permission denied: node %s was removed from swarm", s.nodeID)
	}
	return nil
}

// hasRemoved reports whether this manager's store has the removal of a node.
func (l *localNode) hasRemoved(nodeID string) (removed bool) {
	l.view(func(tx store.ReadTx) {
		if store.GetNode(tx, nodeID) != nil {
			return // much cheaper than a copy of the list below
		}
		clusters, _ := store.FindClusters(tx, store.All) // it fails only for other selectors
		removed = len(clusters) == 1 && clusters[0].BlacklistedCertificates[nodeID] != nil
	})
	return removed
}

// view reads this manager's store. It does nothing on a worker.
func (l *localNode) view(read func(store.ReadTx)) {
	if node := l.raftNode(); node != nil {
		node.MemoryStore().View(read)
	}
}

// interceptHeartbeats records which nodes have sent a heartbeat since the last rotation of the keys.
func interceptHeartbeats(next grpc.UnaryServerInterceptor) grpc.UnaryServerInterceptor {
	return func(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		resp, err := next(ctx, req, info, handler)
		if _, ok := req.(*swarmapi.HeartbeatRequest); ok && err == nil {
			if node, err := ca.RemoteNode(ctx); err == nil {
				if c := active.Load(); c != nil {
					c.heartbeats.Store(node.NodeID, true)
				}
			}
		}
		return resp, err
	}
}
