package cluster

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state/raft"
	"github.com/moby/swarmkit/v2/manager/state/raft/transport"
	swarmnode "github.com/moby/swarmkit/v2/node"
	etcdraft "go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/ovnd/ovnd/internal/unexported"
)

// A raftMember has the unexported parts of SwarmKit's raft node, for one run of a manager.
type raftMember struct {
	id    uint64
	node  etcdraft.Node
	peers *transport.Transport

	// For failover.go.
	members      func() map[uint64]*swarmapi.RaftMember
	send         func(raftpb.Message) error
	heard        chan struct{} // has a value if a leader has sent a message
	followers    sync.Map      // has the raft IDs of those that have responded since the last check
	failedChecks atomic.Int32

	bulk sync.Map // has the raft IDs of the managers to which a large message is under way
}

// adoptRaft returns the raft member of a node's manager, or nil if raft does not run. Unless that is the known one, it
// turns on PreVote, and then failover, which ends with raft.
// SwarmKit connects to each manager that it starts, whatever the reason, and the runner then calls adoptRaft.
// That is long before raft's first election timeout, which takes ten ticks.
func adoptRaft(node *swarmnode.Node, known *raftMember, log *slog.Logger) (*raftMember, error) {
	started := startedRaft(node)
	if started == nil {
		return nil, nil
	}
	m := &raftMember{id: started.Config.ID, heard: make(chan struct{}, 1)}
	if err := errors.Join(unexported.Read(&m.node, started, "raftNode"), unexported.Read(&m.peers, started, "transport")); err != nil {
		return nil, err
	}
	m.members, m.send = started.GetMemberlist, m.peers.Send
	if known != nil && known.node == m.node {
		return known, nil
	}
	if err := withPreVote(m.node, func(enabled *bool) { *enabled = true }); err != nil {
		return m, err
	}
	go func() {
		ctx, cancel := started.WithContext(context.Background())
		defer cancel()
		m.keepLeader(ctx, log)
	}()
	return m, nil
}

// startedRaft returns the raft node of a node's manager, or nil. SwarmKit sets the fields of a raftMember once,
// before the atomic store that IsMember reads.
func startedRaft(node *swarmnode.Node) *raft.Node {
	if m := node.Manager(); m != nil {
		if f, _ := fieldsOf(m); f.raft.IsMember() {
			return f.raft
		}
	}
	return nil
}

// withPreVote gives f exclusive access to raft's PreVote option, unless raft has stopped.
//
// With PreVote (Ongaro's dissertation, §9.6) a follower raises its term only if a majority would elect it. Otherwise a
// follower that is cut off raises its term at each timeout, and deposes the leader when it returns. Managers without
// the option answer pre-votes too. SwarmKit does not pass the option on to etcd's raft.
//
// The field has no lock: it belongs to raft's goroutine. So withPreVote makes a status request, as Node.Status does,
// and calls f before it takes the reply. In between the goroutine only copies its status, which lacks the field.
// Both channels are unbuffered, so its earlier reads happen before f, and f happens before its later reads.
func withPreVote(node etcdraft.Node, f func(enabled *bool)) error {
	var (
		requests chan chan etcdraft.Status
		done     chan struct{}
		enabled  *bool
	)
	err := errors.Join(unexported.Read(&requests, node, "status"), unexported.Read(&done, node, "done"), unexported.Locate(&enabled, node, "rn.raft.preVote"))
	if err != nil {
		return err
	}
	if cap(requests) > 0 {
		return errors.New("this version of raft buffers its status requests")
	}
	reply := make(chan etcdraft.Status)
	select {
	case requests <- reply:
		f(enabled)
		<-reply
	case <-done:
	}
	return nil
}
