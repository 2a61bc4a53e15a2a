package cluster

import (
	"context"

	"github.com/ovnd/ovnd/cluster/internal/volumes"
	"github.com/ovnd/ovnd/internal/wait/wakeup"
)

// placeVolumeTasks keeps tasks with their volumes and stable slots while this node is the leader, until ctx ends.
func (l *localNode) placeVolumeTasks(ctx context.Context) {
	placer := volumes.Placer{Log: l.log, RaftNode: l.raftNode, IsDeleted: l.lacksVolume, Renumber: l.renumberSlots, PlanAddrs: planSlotAddrs}
	for {
		if node := l.raftNode(); node != nil && node.IsLeader() {
			placer.Lead(ctx, node)
		}
		_, changed := l.current()
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-wakeup.AlignedAfter(volumes.LeaderInterval):
		}
	}
}

// lacksVolume reports whether a node lacks a volume. The leader knows only its own.
func (l *localNode) lacksVolume(nodeID, volume string) bool {
	return l.cfg.HasVolume != nil && nodeID == l.NodeID() && !l.cfg.HasVolume(volume)
}
