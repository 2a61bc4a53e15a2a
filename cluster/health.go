package cluster

import (
	"context"
	"time"

	prometheus "github.com/grpc-ecosystem/go-grpc-prometheus"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"google.golang.org/grpc"

	"github.com/ovnd/ovnd/internal/backoff"
)

// When a manager starts, SwarmKit requests the health of its control API and sleeps for
// half a second if that does not serve yet. It never does at first, because raft starts
// a few milliseconds later. Then the agent opens its session, which waits a whole second
// if raft has no leader yet. So a node that could be ready after 0.1 s is ready after
// 0.6 s, or after 1.1 s when it restarts.
//
// This interceptor delays the response to the health request until the API serves and,
// briefly, until there is a leader. SwarmKit offers no other hook: its client connections
// use this variable of the Prometheus package.
func init() { prometheus.UnaryClientInterceptor = waitServing }

const (
	minHealthInterval = 5 * time.Millisecond
	maxHealthInterval = 500 * time.Millisecond
	// leaderTimeout limits the wait for a leader. The node must start even if the
	// managers have no quorum to elect one.
	leaderTimeout = 300 * time.Millisecond
)

// waitServing makes one request. It repeats a health request of the local control API
// until that serves or ctx ends.
func waitServing(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	request, ok := req.(*swarmapi.HealthCheckRequest)
	if !ok || request.Service != "ControlAPI" {
		return invoke(ctx, method, req, reply, cc, opts...)
	}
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
