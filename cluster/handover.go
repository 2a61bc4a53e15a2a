package cluster

import (
	"context"
	"fmt"
	"time"

	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/cluster/spec"
)

// handOverTimeout is shorter than the election that a handover saves.
const handOverTimeout = 5 * time.Second

// HandOver makes another manager the leader, and returns its host name. It returns "" if this node is not
// the leader, or the only manager.
func (c *Cluster) HandOver(ctx context.Context) (leader string, err error) {
	node := c.raftNode()
	if node == nil || !node.IsLeader() || len(node.GetMemberlist()) < 2 {
		return "", nil
	}
	ctx, cancel := context.WithTimeout(ctx, handOverTimeout)
	defer cancel()
	if err := node.TransferLeadership(ctx); err != nil {
		return "", fmt.Errorf("no other manager has taken the leadership: %w", err)
	}
	leader = "another manager"
	if member := node.GetMemberlist()[node.Status().Lead]; member != nil {
		node.MemoryStore().View(func(tx store.ReadTx) {
			if n := store.GetNode(tx, member.NodeID); n != nil {
				leader = spec.Hostname(n)
			}
		})
	}
	return leader, nil
}
