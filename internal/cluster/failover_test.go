package cluster

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state/raft/transport"
	etcdraft "go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/quorum"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
	"google.golang.org/grpc"

	"github.com/ovnd/ovnd/internal/wakeup"
)

// A fakeRaft is voter 2 of three. Each campaign begins an election, which takes the time of voting.
type fakeRaft struct {
	etcdraft.Node
	voting time.Duration

	mu    sync.Mutex
	st    etcdraft.Status
	since time.Time // of the last election
}

func newFakeRaft(voting time.Duration) *fakeRaft {
	r := &fakeRaft{voting: voting}
	r.st.ID, r.st.Term, r.st.Config.Voters[0] = 2, 1, quorum.MajorityConfig{1: {}, 2: {}, 3: {}}
	return r
}

func (r *fakeRaft) Status() etcdraft.Status {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.since.IsZero() && time.Since(r.since) >= r.voting {
		r.st.Lead = r.st.ID
	}
	return r.st
}

func (r *fakeRaft) Campaign(context.Context) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.st.Term, r.since = r.st.Term+1, time.Now()
	return nil
}

func (r *fakeRaft) ForgetLeader(context.Context) error {
	r.follow(etcdraft.None)
	return nil
}

func (r *fakeRaft) follow(leader uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.st.Lead = leader
}

// A follower whose requests get no answer replaces a silent leader, unless that leader's heartbeats have been late before.
func TestSilenceOfLeader(t *testing.T) {
	const punctual, late, lost = time.Second, 2 * time.Second, 9 * time.Second
	for name, c := range map[string]struct {
		gaps       []time.Duration // between the heartbeats of leader 1
		last       uint64          // the leader that then falls silent
		isReplaced bool
	}{
		"after punctual heartbeats":   {[]time.Duration{punctual, punctual}, 1, true},
		"after jitter":                {[]time.Duration{1400 * time.Millisecond}, 1, true},
		"behind a queue that fills":   {[]time.Duration{punctual, late}, 1, false},
		"behind a lasting queue":      {slices.Repeat([]time.Duration{late, late, lost}, 20), 1, false},
		"after the queue has drained": {append([]time.Duration{late}, slices.Repeat([]time.Duration{punctual}, 30)...), 1, true},
		"after a slow predecessor":    {[]time.Duration{late}, 3, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			node := newFakeRaft(time.Hour)
			node.follow(1)
			m := &raftMember{node: node, peers: new(transport.Transport), heard: make(chan struct{}, 1)}
			go m.keepLeader(t.Context(), slog.New(slog.DiscardHandler))
			for _, gap := range c.gaps {
				time.Sleep(gap + time.Millisecond) // not at the same instant as a step of the follower
				wakeup.Signal(m.heard)
			}
			if node.Status().Lead != 1 {
				t.Errorf("%s: the leader was replaced before its silence", name)
			}
			node.follow(c.last)
			time.Sleep(lost)
			if isReplaced := node.Status().Lead != c.last; isReplaced != c.isReplaced {
				t.Errorf("%s: the leader was replaced: %v", name, isReplaced)
			}
		})
	}
}

// A campaign cancels the election before it, so slow disks need ever longer pauses.
func TestElectionsOutlastSlowDisks(t *testing.T) {
	for voting, wantTerms := range map[time.Duration]uint64{0: 1, 3 * time.Second: 1, 4500 * time.Millisecond: 2, 15 * time.Second: 4} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
			defer cancel()
			node := newFakeRaft(voting)
			(&raftMember{node: node}).campaign(ctx, node.Status())
			if st := node.Status(); st.Lead != st.ID || st.Term-1 != wantTerms {
				t.Errorf("if voting takes %v: leader %d after %d elections, want %d", voting, st.Lead, st.Term-1, wantTerms)
			}
		})
	}
}

// A manager that is removed right after its join has no log, and so no voters to ask for votes.
func TestManagerWithoutLogAsksOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		node, asked := newFakeRaft(0), make(map[uint64]bool)
		node.st.Config.Voters[0] = nil
		(&raftMember{
			node:    node,
			members: func() map[uint64]*swarmapi.RaftMember { return map[uint64]*swarmapi.RaftMember{1: nil, 2: nil, 3: nil} },
			send:    func(m raftpb.Message) error { asked[m.To] = m.From == 2; return nil },
		}).campaign(ctx, node.Status())
		if len(asked) != 2 || !asked[1] || !asked[3] {
			t.Errorf("asked: %v, want the managers 1 and 3", asked)
		}
	})
}

// sendRaft sends the requests of one raft message as SwarmKit does, with its time limit.
func sendRaft(t *testing.T, intercept grpc.StreamClientInterceptor, messages ...*raftpb.Message) error {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	stream, err := intercept(ctx, nil, nil, "/docker.swarmkit.v1.Raft/StreamRaftMessage", nil)
	for _, m := range messages {
		err = errors.Join(err, stream.SendMsg(&swarmapi.StreamRaftMessageRequest{Message: m}))
	}
	return errors.Join(err, stream.CloseSend(), stream.RecvMsg(nil))
}

func TestSnapshotOnSlowLine(t *testing.T) {
	const transfer = 40 * time.Second
	synctest.Test(t, func(t *testing.T) {
		node := newFakeRaft(0)
		node.st.Progress = map[uint64]tracker.Progress{3: {Match: 5}}
		defer active.Store(active.Swap(compose(&localNode{runner: &runner{st: runnerState{raft: &raftMember{node: node}}}})))
		arrived := make(chan []byte, 100)
		intercept := sendBulkAside(scripted(func(ctx context.Context, requests []any) error {
			var data []byte
			for _, r := range requests {
				if m := raftMessageOf(r); m.Snapshot != nil {
					data = append(data, m.Snapshot.Data...)
				}
			}
			if data != nil {
				time.Sleep(transfer)
			}
			arrived <- data
			return ctx.Err()
		}))
		halves := [][]byte{bytes.Repeat([]byte("first"), 1<<18), bytes.Repeat([]byte("second"), 1<<18)}
		snapshot := func(index uint64) (messages []*raftpb.Message) {
			for _, data := range halves {
				messages = append(messages, &raftpb.Message{Type: raftpb.MsgSnap, To: 3, Term: 1, Snapshot: &raftpb.Snapshot{Data: data, Metadata: raftpb.SnapshotMetadata{Index: index}}})
			}
			return messages
		}
		began := time.Now()
		err := errors.Join(sendRaft(t, intercept, snapshot(9)...), sendRaft(t, intercept, snapshot(9)...), sendRaft(t, intercept, &raftpb.Message{Type: raftpb.MsgHeartbeat, To: 3}))
		if data := <-arrived; err != nil || data != nil || time.Since(began) > bulkWait {
			t.Errorf("a heartbeat waits %v for the snapshot: %v", time.Since(began), err)
		}
		time.Sleep(3 * transfer)
		if len(arrived) != 1 || !bytes.Equal(<-arrived, slices.Concat(halves...)) {
			t.Error("the follower has not got the whole snapshot once")
		}
		if err := sendRaft(t, intercept, snapshot(5)...); err == nil || len(arrived) > 0 {
			t.Error("the follower gets a snapshot that it has")
		}
	})
}
