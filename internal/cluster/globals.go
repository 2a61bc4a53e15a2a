package cluster

import (
	"context"
	"io"
	"math"
	"sync"
	"sync/atomic"
	"time"

	prometheus "github.com/grpc-ecosystem/go-grpc-prometheus"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/ca"
	"github.com/moby/swarmkit/v2/ca/keyutils"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"google.golang.org/grpc"
	"google.golang.org/grpc/grpclog"
	"google.golang.org/grpc/resolver"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/tcp/liveness"
)

// active is the Cluster of this process, for the global hooks.
var active atomic.Pointer[Cluster]

// replaceGlobals changes the variables of other libraries by which this package adapts SwarmKit, which
// has no options for that. The libraries read them without a lock, so it runs once, before SwarmKit
// does. The hooks pass the connections of others to their predecessors.
var replaceGlobals = sync.OnceFunc(func() {
	wal.SegmentSizeBytes = walSegment
	// SwarmKit makes five attempts to get its first certificate, whatever the answer.
	// Its default interval of two seconds is too long for a user with a wrong token. If
	// the manager is absent, the runner retries anyway.
	ca.GetCertRetryInterval = certRetryInterval
	// A renewal makes five attempts too. SwarmKit would pause for up to an hour before the next one.
	renewals := &ca.RenewTLSExponentialBackoff
	renewals.Base, renewals.Factor, renewals.Max = liveness.MinPause, liveness.MaxPause, liveness.Timeout
	dispatcherRPCTimeout = math.MaxInt64 // see retrySessions
	keyutils.Default = keyFormatter{keyutils.Default}
	resolver.Register(managerResolver{resolver.Get("passthrough")})
	// All of SwarmKit's client connections use these interceptors.
	calls := interceptOwnHeartbeats(interceptHealth(interceptOwnJoin(interceptReports(prometheus.UnaryClientInterceptor))))
	prometheus.UnaryClientInterceptor = forwardCallsOnce(repeatReads(limitHeartbeats(calls)))
	prometheus.StreamClientInterceptor = forwardStreamsOnce(interceptSession(retrySessions(sendBulkAside(interceptLogStreams(prometheus.StreamClientInterceptor)))))
	// And its servers use these.
	prometheus.UnaryServerInterceptor = interceptHeartbeats(interceptJoins(interceptKeyFileChecks(interceptScaling(prometheus.UnaryServerInterceptor))))
	prometheus.StreamServerInterceptor = interceptElection(interceptRemoved(interceptOldNodes(noteSenders(interceptLogListeners(interceptAssignments(prometheus.StreamServerInterceptor))))))
	grpclog.SetLoggerV2(grpclog.NewLoggerV2(io.Discard, io.Discard, grpcLog{}))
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
