package cluster

import (
	"context"
	"errors"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/moby/moby/api/types/swarm"
	etcdraft "go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/quorum"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

func TestDiagnoseLeader(t *testing.T) {
	for name, c := range map[string]struct {
		managers, former, leader uint64
		silent                   []uint64
		want                     error
	}{
		"a follower is silent":    {3, 2, 2, []uint64{3}, nil},
		"the leader is silent":    {3, 2, 2, []uint64{2}, errElection},
		"all have restarted":      {3, 0, 0, nil, errElection},
		"the election has ended":  {3, 2, 3, []uint64{2}, errLeaderChanged},
		"this leader is cut off":  {3, 1, 1, []uint64{2, 3}, errNoLeader},
		"half of them are silent": {4, 0, 0, []uint64{2, 3}, errNoLeader},
		"raft has stopped":        {0, 2, 0, nil, nil},
	} {
		var st etcdraft.Status
		st.ID, st.Lead, st.Config.Voters[0] = 1, c.leader, quorum.MajorityConfig{}
		for id := range c.managers {
			st.Config.Voters[0][id+1] = struct{}{}
		}
		synctest.Test(t, func(t *testing.T) {
			got := diagnoseLeader(t.Context(), st, c.former, func(ctx context.Context, id uint64) error {
				if slices.Contains(c.silent, id) {
					<-ctx.Done()
				}
				return ctx.Err()
			})
			if !errors.Is(got, c.want) {
				t.Errorf("%s: %v, want %v", name, got, c.want)
			}
		})
	}
}

// The managers replace a leader that has ended without waiting for raft's timeout, and name the loss of their quorum.
func TestFailoverAndLostQuorum(t *testing.T) {
	t.Parallel()
	leader := startChild(t, testConfig(t, "127.0.0.2", testPort(t))).ready()
	other := startChild(t, leader.join("127.0.0.3", swarm.NodeRoleManager)).ready()
	m := startChild(t, leader.join("127.0.0.4", swarm.NodeRoleManager)).ready()
	other.must(request{Op: "nodes"}, nil)
	m.watching() // so it has applied the log
	leader.kill()
	eventually.Within((electionTick-1)*time.Second).True(t, "there is a new leader", func() bool {
		return m.call(request{Op: "nodes", Timeout: time.Second}, nil) == ""
	})
	other.kill()
	eventually.True(t, "info names the lost quorum", func() bool {
		var info swarm.Info
		m.must(request{Op: "info"}, &info)
		return info.Error == errNoLeader.Error()
	})
}

// A leader without a majority says so before raft makes it step down, so that its sidecars move.
func TestIsolatedLeaderSaysSo(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	leader := startChild(t, testConfig(t, "127.0.0.2", testPort(t))).ready()
	follower := startChild(t, leader.join("127.0.0.3", swarm.NodeRoleManager)).ready()
	for _, signal := range []syscall.Signal{syscall.SIGSTOP, syscall.SIGCONT} {
		if err := follower.cmd.Process.Signal(signal); err != nil {
			t.Fatal(err)
		}
		eventually.Within((electionTick-1)*time.Second).True(t, "the leader notices "+signal.String(), func() (has bool) {
			leader.must(request{Op: "has leader"}, &has)
			return has == (signal == syscall.SIGCONT)
		})
	}
}

// An unelected raft node is the only voter, and does not lead yet.
type unelected struct{ etcdraft.Node }

func (unelected) Status() (st etcdraft.Status) {
	st.ID, st.Config.Voters[0] = 1, quorum.MajorityConfig{1: {}}
	return st
}

type openStream struct{ grpc.ServerStream }

func (openStream) Context() context.Context { return context.Background() }

func TestAgentsHearOfElection(t *testing.T) {
	defer active.Store(active.Swap(compose(&localNode{runner: &runner{st: runnerState{raft: &raftMember{node: unelected{}}}}})))
	refusal := status.Error(codes.PermissionDenied, "removed")
	for given, want := range map[error]error{errNoLeader: status.Error(codes.Unavailable, errElection.Error()), refusal: refusal} {
		intercept := interceptElection(func(any, grpc.ServerStream, *grpc.StreamServerInfo, grpc.StreamHandler) error { return given })
		if got := intercept(nil, openStream{}, &grpc.StreamServerInfo{FullMethod: "/docker.swarmkit.v1.Dispatcher/Session"}, nil); !errors.Is(got, want) {
			t.Errorf("%v becomes %v, want %v", given, got, want)
		}
	}
}
