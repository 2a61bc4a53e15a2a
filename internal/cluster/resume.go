package cluster

import (
	"context"
	"slices"
	"strings"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/orchestrator/restart"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/ovnd/ovnd/internal/cluster/swarmkithooks"
	"github.com/ovnd/ovnd/internal/cluster/volumes"
)

// This file connects volumes.Resumer, which lets pinned tasks go on after an outage, to the stream of assignments.

// runningTasksKey is the gRPC metadata in which an agent lists its running tasks when it asks for its assignments:
// their IDs, with commas between them. The managers' store may be a whole outage behind.
const runningTasksKey = "ovnd-running-tasks"

// withRunningTasks returns the context for the agent's request for assignments.
func (c *Cluster) withRunningTasks(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, runningTasksKey, strings.Join(c.tasks.running(), ","))
}

// stillRuns returns a function that reports whether the agent behind a request runs a task. Docker's agents do not
// say, so their tasks count as running. If one has ended, the agent reports that next, and SwarmKit replaces it.
func stillRuns(ctx context.Context) func(taskID string) bool {
	lists := metadata.ValueFromIncomingContext(ctx, runningTasksKey)
	ids := strings.Split(strings.Join(lists, ","), ",")
	return func(taskID string) bool { return len(lists) == 0 || slices.Contains(ids, taskID) }
}

// interceptAssignments makes the leader revise the assignments that it sends.
func interceptAssignments(next grpc.StreamServerInterceptor) grpc.StreamServerInterceptor {
	return func(server any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
		if c := active.Load(); c != nil && info.FullMethod == "/docker.swarmkit.v1.Dispatcher/Assignments" {
			stream = &revisedStream{ServerStream: stream, node: c.localNode, resumer: c.newResumer(stream.Context())}
		}
		return next(server, stream, info, handler)
	}
}

// A revisedStream sends the assignments of one session.
type revisedStream struct {
	grpc.ServerStream
	node *localNode
	// resumer is nil as long as this manager only forwards the leader's messages. A leader that is deposed keeps it,
	// and ends the session if it cannot write to the store.
	resumer *volumes.Resumer
}

// SendMsg implements [grpc.ServerStream].
func (s *revisedStream) SendMsg(m any) error {
	if s.resumer == nil {
		s.resumer = s.node.newResumer(s.Context())
	}
	if assignments, ok := m.(*swarmapi.AssignmentsMessage); ok && s.resumer != nil {
		if err := s.resumer.Revise(assignments); err != nil {
			return status.Error(codes.Unavailable, err.Error())
		}
	}
	return s.ServerStream.SendMsg(m)
}

// newResumer returns the Resumer for an agent's request, or nil unless this node is the leader.
func (l *localNode) newResumer(ctx context.Context) *volumes.Resumer {
	r, _ := l.current()
	node := r.snapshot().node
	if node == nil {
		return nil
	}
	m := node.Manager() // l.manager waits for the control API, which may come after the first session
	if m == nil {
		return nil
	}
	raft := swarmkithooks.RaftNode(m)
	if !raft.IsLeader() {
		return nil
	}
	return &volumes.Resumer{
		Log: l.log, Store: raft.MemoryStore(), StillRuns: stillRuns(ctx),
		Restarts: func() (*restart.Supervisor, error) { return swarmkithooks.RestartSupervisor(m) },
	}
}
