package cluster

import (
	"slices"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/internal/cluster/volumes"
)

// reportEndedTasks calls the hooks if the tasks differ from those of the last call.
func (r *reaper) reportEndedTasks(ids []string) {
	if !slices.Equal(ids, r.ended) {
		r.ended = ids
		r.whileMember(func() { r.hooks.TasksEnded(ids) })
	}
}

// endedTasks returns the IDs of the tasks that the managers have replaced or removed, and that cannot report their end
// because their node is down. SwarmKit keeps such tasks for a day, also those of a removed service.
//
// A displaced task of the previous result stays until its node has reported its end, because the nodes tell it from its
// successor by this list.
func endedTasks(s *store.MemoryStore, nodes []*swarmapi.Node, previous []string) (ids []string) {
	s.View(func(tx store.ReadTx) {
		for _, id := range previous {
			if t := store.GetTask(tx, id); t != nil && volumes.IsDisplaced(t) && t.Status.Message == endedWithNode {
				ids = append(ids, id)
			}
		}
		for _, n := range nodes {
			if n.Status.State != swarmapi.NodeStatus_DOWN {
				continue
			}
			tasks, _ := store.FindTasks(tx, store.ByNodeID(n.ID)) // it fails only for other selectors
			for _, t := range tasks {
				mayRun := t.Status.State <= swarmapi.TaskStateRunning || t.Status.Message == endedWithNode
				if t.Spec.GetContainer() != nil && mayRun && t.DesiredState > swarmapi.TaskStateCompleted && !awaitsSuccessor(tx, t) && !volumes.MayResume(tx, t) {
					ids = append(ids, t.ID)
				}
			}
		}
	})
	slices.Sort(ids)
	return slices.Compact(ids)
}

// awaitsSuccessor reports whether a task's slot has a new task, and no other node can run it, as with a pinned volume.
func awaitsSuccessor(tx store.ReadTx, t *swarmapi.Task) (waits bool) {
	if t.Slot == 0 { // of a global service: the other nodes have their own tasks
		return false
	}
	slot, _ := store.FindTasks(tx, store.BySlot(t.ServiceID, t.Slot))
	for _, next := range slot {
		if next.DesiredState > swarmapi.TaskStateCompleted {
			continue
		}
		if next.NodeID != "" && next.NodeID != t.NodeID {
			return false
		}
		waits = true
	}
	return waits
}
