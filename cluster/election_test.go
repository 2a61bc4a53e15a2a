package cluster

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/moby/moby/api/types/swarm"
	etcdraft "go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/quorum"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/ovnd/ovnd/internal/testutil/bubble"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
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
		bubble.Test(t, func(t *testing.T) {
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

// The test does not wait for the election, which starts ten seconds after the leader's end at the earliest.
func TestInfoNamesElectionOrLostQuorum(t *testing.T) {
	t.Parallel()
	leader := startChild(t, testConfig(t, "127.0.0.2", testPort(t))).ready()
	other := startChild(t, leader.join("127.0.0.3", swarm.NodeRoleManager)).ready()
	m := startChild(t, leader.join("127.0.0.4", swarm.NodeRoleManager)).ready()
	expect := func(want error) {
		t.Helper()
		eventually.True(t, "info says: "+want.Error(), func() bool {
			var info swarm.Info
			m.must(request{Op: "info"}, &info)
			return info.Error == want.Error()
		})
	}
	other.must(request{Op: "nodes"}, nil)
	m.watching() // so it has applied the log
	leader.kill()
	expect(errElection)
	other.kill()
	expect(errNoLeader)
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
