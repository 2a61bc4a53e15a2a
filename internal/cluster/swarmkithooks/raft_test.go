package swarmkithooks

import (
	"errors"
	"io"
	"log"
	"testing"

	"github.com/moby/swarmkit/v2/manager/state/raft"
	etcdraft "go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// A follower that reaches nobody keeps its term. Its goroutine reads the option while the test sets it, for the
// race detector.
func TestPreVote(t *testing.T) {
	storage := etcdraft.NewMemoryStorage()
	voters := raftpb.ConfState{Voters: []uint64{1, 2, 3}}
	if err := storage.ApplySnapshot(raftpb.Snapshot{Metadata: raftpb.SnapshotMetadata{Index: 1, Term: 1, ConfState: voters}}); err != nil {
		t.Fatal(err)
	}
	conf := raft.DefaultNodeConfig()
	if conf.PreVote {
		t.Error("SwarmKit turns PreVote on itself: WithPreVote is needless")
	}
	conf.ID, conf.Storage, conf.Logger = 1, storage, &etcdraft.DefaultLogger{Logger: log.New(io.Discard, "", 0)}
	node := etcdraft.RestartNode(conf)
	defer node.Stop()
	for range 10 * conf.ElectionTick {
		node.Tick()
	}
	if err := errors.Join(node.Campaign(t.Context()), WithPreVote(node, func(enabled *bool) { *enabled = true })); err != nil {
		t.Fatal(err)
	}
	term := node.Status().Term
	if err := node.Campaign(t.Context()); err != nil {
		t.Fatal(err)
	}
	if st := node.Status(); st.Term != term || st.RaftState != etcdraft.StatePreCandidate {
		t.Errorf("after a campaign in term %d: %v", term, st)
	}
	node.Stop()
	if err := WithPreVote(node, func(*bool) { t.Error("called after raft has stopped") }); err != nil {
		t.Error(err)
	}
}
