package cluster

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state/raft/transport"
	swarmnode "github.com/moby/swarmkit/v2/node"
	etcdraft "go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/ovnd/ovnd/internal/cluster/swarmkithooks"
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
	local := node.Manager()
	if local == nil {
		return nil, nil
	}
	started := swarmkithooks.RaftNode(local)
	if !started.IsMember() {
		return nil, nil
	}
	inner, peers, err := swarmkithooks.RaftParts(started)
	if err != nil {
		return nil, err
	}
	if known != nil && known.node == inner {
		return known, nil
	}
	m := &raftMember{
		id: started.Config.ID, node: inner, peers: peers,
		members: started.GetMemberlist, send: peers.Send, heard: make(chan struct{}, 1),
	}
	if err := swarmkithooks.WithPreVote(m.node, func(enabled *bool) { *enabled = true }); err != nil {
		return m, err
	}
	go func() {
		ctx, cancel := started.WithContext(context.Background())
		defer cancel()
		m.keepLeader(ctx, log)
	}()
	return m, nil
}
