package cluster

import (
	"context"

	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/cluster/volumes"
	"github.com/ovnd/ovnd/internal/text/printable"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// placeVolumeTasks keeps tasks with their volumes and stable slots while this node is the leader, until ctx ends.
func (l *localNode) placeVolumeTasks(ctx context.Context) {
	placer := volumes.Placer{
		Log: l.log, RaftNode: l.raftNode, Finder: l.finder, Copier: l.copier, Renumber: l.renumberSlots, PlanAddrs: planSlotAddrs,
	}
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

// VolumeWarnings names the clusters whose members share a node without need. Only managers know of any.
func (c *Cluster) VolumeWarnings() (warnings []types.Warning) {
	c.view(func(tx store.ReadTx) {
		if len(stableServices(tx)) == 0 {
			return
		}
		for _, found := range volumes.FindCrowding(tx) {
			warnings = append(warnings, types.Warning{
				Code: types.WarnSharedNode, Level: types.LevelWarning,
				Cause:  printable.Text(found.Slot + " shares node " + found.Node + " with another member of its cluster, although node " + found.FreeNode + " has none"),
				Remedy: printable.Text(`Run "ovnd volume move ` + found.Volume + " " + found.FreeNode + `"`),
			})
		}
	})
	return warnings
}
