package cluster

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	etcdraft "go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/wakeup"
)

/* Failover

Raft's followers wait 10 to 20 s for a silent leader, because its heartbeats also wait for its disk. A request does not.
So a follower that misses a heartbeat sends the leader a request:

  - The leader answers: it is slow, and keeps raft's time.
  - Its machine refuses the connection: its process has ended.
  - Nothing comes for deadAfter: its machine or the network has failed.

In the last two cases the follower forgets the leader, and asks the others for pre-votes. That cannot depose a leader
which a majority still hears. Docker's managers grant a pre-vote only after raft's ten ticks.

Silence proves nothing on a congested line: behind a queue of 3 s, one lost segment holds up heartbeats and answers alike
for 6 s or more. But a queue fills gradually, and delays heartbeats before it drops them. So a leader that was heard
late keeps raft's time for a while, unless its machine refuses the connection.

A leader that is cut off keeps its office for up to 20 s, so that a short outage of its followers costs no election. But
it reports that it has no leader about when they replace it, so that its sidecars move. */

const (
	// overdueAfter is the silence after which a follower asks its leader, which sends a heartbeat each second.
	overdueAfter = 1250 * time.Millisecond
	// deadAfter is the silence after which a leader counts as dead. A pause of 3 s can follow a second without a
	// heartbeat, and after a cut of 2 s TCP repeats that heartbeat at 4.3 s.
	deadAfter = 4750 * time.Millisecond
	// lateAfter is the silence, with an unanswered request, after which a leader that is then heard counts as slow.
	lateAfter = 1500 * time.Millisecond
	// slowFor is how long it counts as slow: longer than raft's longest timeout.
	slowFor = 30 * time.Second
	// silenceStep is the unit in which a follower counts the silence. A step that has taken longer still counts as one,
	// since a follower that does not run hears nothing either.
	silenceStep = 125 * time.Millisecond
	// isolatedAfter is the number of checks in a row, each of overdueAfter and a health check, after which a leader
	// without a majority counts as cut off.
	isolatedAfter = 2
	// campaignInterval is the time between two requests for pre-votes.
	campaignInterval = time.Second
	// campaignStagger separates the first requests of followers that have lost their leader together, so that they do
	// not split the votes.
	campaignStagger = 200 * time.Millisecond
	// An election gets minElection before the next one, and twice as much after each that has failed. Candidates and
	// voters write to their disks first.
	minElection, maxElection = 2 * time.Second, 16 * time.Second
)

// noteSenders records the sender of each raft message, for keepLeader. It refuses messages for another manager.
func noteSenders(next grpc.StreamServerInterceptor) grpc.StreamServerInterceptor {
	return func(server any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
		if m := raftMemberFor(info.FullMethod); m != nil {
			stream = &notedStream{ServerStream: stream, member: m}
		}
		return next(server, stream, info, handler)
	}
}

type notedStream struct {
	grpc.ServerStream
	member *raftMember
}

// RecvMsg implements [grpc.ServerStream].
func (s *notedStream) RecvMsg(request any) error {
	if err := s.ServerStream.RecvMsg(request); err != nil {
		return err
	}
	switch m := raftMessageOf(request); {
	case m == nil:
	case m.To != s.member.id:
		// SwarmKit drops the message without an error, so its sender would count the lost manager as reachable.
		return status.Error(codes.FailedPrecondition, `the message is for a former manager at this address: remove it with "ovnd node demote ID" and "ovnd node rm ID"`)
	case m.Type == raftpb.MsgHeartbeat || m.Type == raftpb.MsgApp || m.Type == raftpb.MsgSnap:
		wakeup.Signal(s.member.heard)
	case m.Type == raftpb.MsgHeartbeatResp || m.Type == raftpb.MsgAppResp:
		s.member.followers.Store(m.From, true)
	}
	return nil
}

// keepLeader replaces a dead or missing leader until ctx ends. It needs PreVote.
func (m *raftMember) keepLeader(ctx context.Context, log *slog.Logger) {
	overdue := time.NewTimer(overdueAfter)
	defer overdue.Stop()
	var slow slowLeader
	for last := m.node.Status(); ; overdue.Reset(overdueAfter) {
		select {
		case <-ctx.Done():
			return
		case <-m.heard:
			m.failedChecks.Store(0)
			continue
		case <-overdue.C:
		}
		st := m.node.Status()
		m.checkMajority(ctx, st)
		if st.Lead != etcdraft.None && st.Lead != st.ID {
			if cause := m.whyDead(ctx, st.Lead, &slow); cause != "" {
				log.Warn("electing another leader", "reason", "the previous leader "+cause)
				_ = m.node.ForgetLeader(ctx) // it fails only when raft or ctx has ended
			}
		}
		if st.Lead != etcdraft.None {
			last = st
		}
		m.campaign(ctx, last)
	}
}

// checkMajority counts the checks in a row in which this manager leads, and a majority has neither responded nor
// passes a health check.
func (m *raftMember) checkMajority(ctx context.Context, st etcdraft.Status) {
	voters, inTouch := st.Config.Voters.IDs(), 1
	for id := range voters {
		if _, responded := m.followers.Load(id); responded {
			inTouch++
		}
	}
	m.followers.Clear()
	if st.Lead == st.ID && inTouch <= len(voters)/2 && errors.Is(diagnoseLeader(ctx, st, st.ID, m.peers.HealthCheck), errNoLeader) {
		m.failedChecks.Add(1)
	} else {
		m.failedChecks.Store(0)
	}
}

// isIsolated reports whether this manager leads without a majority. m may be nil.
func (m *raftMember) isIsolated() bool { return m != nil && m.failedChecks.Load() >= isolatedAfter }

// A slowLeader is the last leader that was heard late.
type slowLeader struct {
	id    uint64
	until time.Time
}

// whyDead returns why an overdue leader counts as dead, or "" if it does not. It updates slow.
func (m *raftMember) whyDead(ctx context.Context, leader uint64, slow *slowLeader) string {
	silence, hasEnded := m.awaitSignOfLife(ctx, leader)
	switch {
	case hasEnded:
		return "has ended"
	case silence > deadAfter && (slow.id != leader || time.Now().After(slow.until)):
		return "does not answer"
	case silence > lateAfter && silence <= deadAfter:
		*slow = slowLeader{id: leader, until: time.Now().Add(slowFor)}
	}
	return ""
}

// awaitSignOfLife asks an overdue leader until it answers or sends a message, and returns how long it has been silent.
// It gives up beyond deadAfter, or when the leader's machine refuses the connection.
func (m *raftMember) awaitSignOfLife(ctx context.Context, leader uint64) (silence time.Duration, hasEnded bool) {
	asking, cancel := context.WithCancel(ctx)
	defer cancel()
	answers := make(chan error, 1)
	ask := func() { answers <- m.askLeader(asking, leader) }
	go ask()
	for silence = overdueAfter + silenceStep; silence <= deadAfter && backoff.Sleep(ctx, silenceStep); silence += silenceStep {
		if len(m.heard) > 0 { // keepLeader takes the signal
			return silence, false
		}
		select {
		case err := <-answers:
			if err == nil {
				return silence, false
			}
			if strings.Contains(err.Error(), "connection refused") { // gRPC passes on only the text
				return silence, true
			}
			go ask()
		default:
		}
	}
	return silence, false
}

// askLeader returns nil if a manager answers as the leader. A health check alone would also succeed after that manager
// has restarted, but only a health check is sent to a manager to which the last message has failed.
func (m *raftMember) askLeader(ctx context.Context, leader uint64) error {
	if err := m.peers.HealthCheck(ctx, leader); err != nil {
		return err
	}
	conn, err := m.peers.PeerConn(leader)
	if err != nil {
		return err
	}
	_, err = swarmapi.NewControlClient(conn).GetTask(ctx, &swarmapi.GetTaskRequest{TaskID: "none"})
	if status.Code(err) == codes.NotFound {
		return nil
	}
	return err
}

// campaign asks for pre-votes as long as there is no leader. last is the latest status that had one.
func (m *raftMember) campaign(ctx context.Context, last etcdraft.Status) {
	if m.node.Status().Lead != etcdraft.None {
		return
	}
	others := slices.DeleteFunc(slices.Sorted(maps.Keys(last.Config.Voters.IDs())), func(id uint64) bool { return id == last.Lead })
	stagger := campaignStagger * time.Duration(1+max(slices.Index(others, last.ID), 0))
	elections := backoff.New(minElection, maxElection)
	for term, pause := last.Term, stagger; m.awaitsLeader(ctx, pause); {
		st := m.node.Status()
		_, isVoter := st.Config.Voters.IDs()[st.ID]
		switch pause = campaignInterval; {
		case st.Term != term: // an election is under way
			term, pause = st.Term, elections.Next()+stagger
		case isVoter && st.Applied == st.Commit: // before that it may not know all managers
			_ = m.node.Campaign(ctx)
		case !isVoter:
			m.checkRemoval(st.ID)
		}
	}
}

// checkRemoval sends each other manager a message that it drops. If they have removed this manager, they refuse the
// message, and SwarmKit then stops the manager. One that was removed before it got its log would never send anything.
func (m *raftMember) checkRemoval(self uint64) {
	for id := range m.members() {
		if id != self {
			_ = m.send(raftpb.Message{Type: raftpb.MsgProp, From: self, To: id}) // the next round tries again
		}
	}
}

// awaitsLeader reports whether there is still no leader after a pause.
func (m *raftMember) awaitsLeader(ctx context.Context, pause time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-m.heard:
		return false
	case <-time.After(pause):
		return m.node.Status().Lead == etcdraft.None
	}
}
