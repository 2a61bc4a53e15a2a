package cluster

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/moby/swarmkit/v2/manager/state/raft"
	etcdraft "go.etcd.io/raft/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

/* An election, or a lost quorum

Without a leader a request waits for the next one, and may time out. After ten seconds SwarmKit reports a
lost quorum, although an election among managers without failover.go may take twenty. Raft's state does not tell the two apart, because followers send
each other nothing. So a manager whose request has failed checks the health of the others. */

// peerCheckTimeout is how long another manager may take to answer a health check.
const peerCheckTimeout = time.Second

var (
	// Package overlay recognises "electing a leader", also in the answers of other versions.
	errElection      = unavailable("The managers are electing a leader, which usually takes a few seconds. Enough of them are online: try again in a moment.")
	errLeaderChanged = unavailable("The managers have elected a new leader during this request. Check whether it took effect, and try again.")
)

// leaderExplainer returns a function for the error of a request that starts now. If the request has failed for want of
// a leader, the function returns the reason instead. That takes up to peerCheckTimeout, and ends with ctx.
func (l *localNode) leaderExplainer(ctx context.Context) func(error) error {
	r, _ := l.current()
	m := r.snapshot().raft
	if m == nil {
		return func(err error) error { return err }
	}
	former := m.node.Status().Lead
	return func(err error) error {
		if err == nil || !mayLackLeader(err) {
			return err
		}
		if reason := diagnoseLeader(ctx, m.node.Status(), former, m.peers.HealthCheck); reason != nil && ctx.Err() == nil {
			return reason
		}
		return err
	}
}

// mayLackLeader reports whether a missing leader causes errors like err. gRPC passes on only the text of raft's errors.
func mayLackLeader(err error) bool {
	return managerAway(err) || slices.ContainsFunc([]error{raft.ErrLostLeadership, raft.ErrNoClusterLeader},
		func(known error) bool { return strings.Contains(err.Error(), known.Error()) })
}

// diagnoseLeader returns why a request to the leader with raft ID former has failed, or nil if that leader is well.
func diagnoseLeader(ctx context.Context, st etcdraft.Status, former uint64, check func(context.Context, uint64) error) error {
	ctx, cancel := context.WithTimeout(ctx, peerCheckTimeout)
	defer cancel()
	var (
		checks        sync.WaitGroup
		online        atomic.Int64
		leaderAnswers bool // at most one goroutine sets it
	)
	voters := st.Config.Voters.IDs()
	for id := range voters {
		checks.Go(func() {
			if id != st.ID && check(ctx, id) != nil {
				return
			}
			online.Add(1)
			if id == st.Lead {
				leaderAnswers = true
			}
		})
	}
	checks.Wait()
	switch {
	case len(voters) == 0: // raft has stopped, or has not read its log yet
	case int(online.Load()) <= len(voters)/2:
		return errNoLeader
	case !leaderAnswers:
		return errElection
	case st.Lead != former:
		return errLeaderChanged
	}
	return nil
}

// blameElection replaces the error of the agent's failed session, which is a mere timeout during an election.
// So the warnings of a status agree with its state.
func blameElection(s *runnerState) {
	if s.sessionErr != nil {
		s.sessionErr = errElection
	}
}

// setLeaderless records whether a request has found no leader. The agent of such a manager only sees timeouts.
func (r *runner) setLeaderless(is bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.st.leaderless = is
}

// repeatReads sends a read of the control API again if the connection to the leader has died during it. It then waits
// for the next leader. A write may have taken effect, so its caller has to decide.
func repeatReads(next grpc.UnaryClientInterceptor) grpc.UnaryClientInterceptor {
	return func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		err := next(ctx, method, req, reply, cc, invoke, opts...)
		name, isControl := strings.CutPrefix(method, "/docker.swarmkit.v1.Control/")
		reads := isControl && (strings.HasPrefix(name, "Get") || strings.HasPrefix(name, "List"))
		if c := active.Load(); reads && status.Code(err) == codes.Unavailable && c != nil && cc.Target() == c.cfg.ControlSocket {
			return next(ctx, method, req, reply, cc, invoke, opts...)
		}
		return err
	}
}

// interceptElection tells an agent if its session has failed because of an election. Its node would otherwise warn
// of a lost quorum.
func interceptElection(next grpc.StreamServerInterceptor) grpc.StreamServerInterceptor {
	return func(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
		err := next(srv, stream, info, handler)
		c := active.Load()
		if c != nil && info.FullMethod == "/docker.swarmkit.v1.Dispatcher/Session" && errors.Is(c.leaderExplainer(stream.Context())(err), errElection) {
			return status.Error(codes.Unavailable, errElection.Error())
		}
		return err
	}
}
