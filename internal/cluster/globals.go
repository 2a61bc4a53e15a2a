package cluster

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/ca/keyutils"
	"google.golang.org/grpc"
	"google.golang.org/grpc/resolver"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/cluster/swarmkithooks"
)

// active is the Cluster of this process, for the global hooks.
var active atomic.Pointer[Cluster]

// installHooks adapts SwarmKit, once for the process and before SwarmKit runs. The hooks pass the connections of other
// users of gRPC on unchanged.
var installHooks = sync.OnceFunc(func() {
	swarmkithooks.SetDefaults()
	swarmkithooks.DisableAgentTimeout() // see retrySessions
	swarmkithooks.WrapKeyFormatter(func(next keyutils.Formatter) keyutils.Formatter { return keyFormatter{next} })
	swarmkithooks.WrapResolver(func(next resolver.Builder) resolver.Builder { return managerResolver{next} })
	swarmkithooks.InterceptClientCalls(
		forwardCallsOnce, repeatReads, limitHeartbeats, interceptOwnHeartbeats, interceptHealth, interceptOwnJoin, interceptReports)
	swarmkithooks.InterceptClientStreams(forwardStreamsOnce, interceptSession, retrySessions, sendBulkAside, interceptLogStreams)
	swarmkithooks.InterceptServerCalls(interceptHeartbeats, interceptJoins, interceptKeyFileChecks, interceptScaling)
	swarmkithooks.InterceptServerStreams(
		interceptElection, interceptRemoved, interceptOldNodes, noteSenders, interceptLogListeners, interceptAssignments)
	swarmkithooks.RouteGRPCErrors(grpcLog{})
})

// interceptSession reports each new session of the agent, which SwarmKit does not. The agent asks for
// its assignments first in each.
func interceptSession(next grpc.StreamClientInterceptor) grpc.StreamClientInterceptor {
	return func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, streamer grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
		c := active.Load()
		// A follower forwards sessions to the leader on raft's connection. That is not the agent's: if watchNetwork
		// closed it, raft would never open another.
		_, isForwarded := grpc.Method(ctx)
		if c != nil && !isForwarded && method == "/docker.swarmkit.v1.Dispatcher/Session" {
			c.syncChangedFiles() // a rotation of the CA ends when all sessions report new certificates
		}
		if c == nil || isForwarded || method != "/docker.swarmkit.v1.Dispatcher/Assignments" {
			return next(ctx, desc, cc, method, streamer, opts...)
		}
		ctx, cancel := context.WithCancel(c.withRunningTasks(ctx))
		stream, err := next(ctx, desc, cc, method, streamer, opts...)
		if err != nil {
			cancel()
			return nil, err
		}
		c.sessionOpened(cc, stream)
		return c.followAssignments(stream, cancel), nil
	}
}

const (
	minHealthInterval = 5 * time.Millisecond
	maxHealthInterval = 500 * time.Millisecond
	// leaderTimeout limits the wait for a leader. The node must start even if the
	// managers have no quorum to elect one.
	leaderTimeout = 300 * time.Millisecond
)

// interceptHealth delays the response to a health request of the local control API until the API
// serves and, briefly, until there is a leader.
//
// When a manager starts, SwarmKit requests the health of its control API and sleeps for
// half a second if that does not serve yet. It never does at first, because raft starts
// a few milliseconds later. Then the agent opens its session, which waits a whole second
// if raft has no leader yet. So a node that could be ready after 0.1 s would be ready after
// 0.6 s, or after 1.1 s when it restarts.
func interceptHealth(next grpc.UnaryClientInterceptor) grpc.UnaryClientInterceptor {
	return func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		request, ok := req.(*swarmapi.HealthCheckRequest)
		if c := active.Load(); ok && request.Service == "ControlAPI" && c != nil && cc.Target() == c.cfg.ControlSocket {
			return waitServing(ctx, method, req, reply, cc, invoke, opts...)
		}
		return next(ctx, method, req, reply, cc, invoke, opts...)
	}
}

// waitServing repeats a health request until the API serves or ctx ends.
func waitServing(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	for pause := backoff.New(minHealthInterval, maxHealthInterval); ; {
		if err := invoke(ctx, method, req, reply, cc, opts...); err != nil {
			return err
		}
		answer, ok := reply.(*swarmapi.HealthCheckResponse)
		if !ok {
			return nil
		}
		if answer.Status == swarmapi.HealthCheckResponse_SERVING {
			waitLeader(ctx, cc, invoke)
			return nil
		}
		if !pause.Wait(ctx) {
			return ctx.Err()
		}
	}
}

// waitLeader returns when the manager behind cc has a leader, or after leaderTimeout.
// Without a leader a request takes a second, so each try has a shorter timeout.
func waitLeader(ctx context.Context, cc *grpc.ClientConn, invoke grpc.UnaryInvoker) {
	ctx, cancel := context.WithTimeout(ctx, leaderTimeout)
	defer cancel()
	for timeout := backoff.New(minHealthInterval, leaderTimeout); ctx.Err() == nil; {
		try, cancel := context.WithTimeout(ctx, timeout.Next())
		err := invoke(try, "/docker.swarmkit.v1.Control/ListClusters", &swarmapi.ListClustersRequest{}, &swarmapi.ListClustersResponse{}, cc)
		cancel()
		if err == nil {
			return
		}
	}
}
