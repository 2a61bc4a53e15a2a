package swarmkithooks

import (
	"errors"

	"github.com/moby/swarmkit/v2/manager/state/raft"
	"github.com/moby/swarmkit/v2/manager/state/raft/transport"
	etcdraft "go.etcd.io/raft/v3"

	"github.com/ovnd/ovnd/internal/unexported"
)

// RaftParts returns etcd's raft node inside SwarmKit's, and the transport to the other managers. SwarmKit has no method
// that forgets a dead leader, starts an election, or checks the connection to one manager.
//
// Call it once n.IsMember reports true: SwarmKit sets both fields before the atomic store that IsMember reads.
func RaftParts(n *raft.Node) (node etcdraft.Node, peers *transport.Transport, err error) {
	err = errors.Join(unexported.Read(&node, n, "raftNode"), unexported.Read(&peers, n, "transport"))
	return node, peers, err
}

// WithPreVote gives f exclusive access to raft's PreVote option, unless raft has stopped.
//
// With PreVote (Ongaro's dissertation, §9.6) a follower raises its term only if a majority would elect it. Otherwise a
// follower that is cut off raises its term at each timeout, and deposes the leader when it returns. Managers without
// the option answer pre-votes too. SwarmKit does not pass the option on to etcd's raft.
//
// The field has no lock: it belongs to raft's goroutine. So WithPreVote makes a status request, as Node.Status does,
// and calls f before it takes the reply. In between the goroutine only copies its status, which lacks the field.
// Both channels are unbuffered, so its earlier reads happen before f, and f happens before its later reads.
func WithPreVote(node etcdraft.Node, f func(enabled *bool)) error {
	var (
		requests chan chan etcdraft.Status
		done     chan struct{}
		enabled  *bool
	)
	err := errors.Join(
		unexported.Read(&requests, node, "status"),
		unexported.Read(&done, node, "done"),
		unexported.Locate(&enabled, node, "rn.raft.preVote"),
	)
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
