package cluster

import (
	"errors"

	"github.com/moby/swarmkit/v2/manager/state/raft"
	"github.com/moby/swarmkit/v2/manager/state/raft/transport"
	swarmnode "github.com/moby/swarmkit/v2/node"
	etcdraft "go.etcd.io/raft/v3"

	"github.com/ovnd/ovnd/internal/util/private"
)

// A raftMember has the unexported parts of SwarmKit's raft node, for one run of a manager.
type raftMember struct {
	node  etcdraft.Node
	peers *transport.Transport
}

// adoptRaft turns on PreVote for a node's manager, and returns its raft member, or nil if raft does not run.
// SwarmKit connects to each manager that it starts, whatever the reason, and the runner then calls adoptRaft.
// That is long before raft's first election timeout, which takes ten ticks.
func adoptRaft(node *swarmnode.Node) (*raftMember, error) {
	started := startedRaft(node)
	if started == nil {
		return nil, nil
	}
	m := new(raftMember)
	if err := errors.Join(private.Read(&m.node, started, "raftNode"), private.Read(&m.peers, started, "transport")); err != nil {
		return nil, err
	}
	return m, withPreVote(m.node, func(enabled *bool) { *enabled = true })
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
	err := errors.Join(private.Read(&requests, node, "status"), private.Read(&done, node, "done"), private.Locate(&enabled, node, "rn.raft.preVote"))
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
