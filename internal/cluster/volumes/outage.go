package volumes

import (
	"slices"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/orchestrator"
	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/internal/cluster/spec"
)

/* Pinned tasks and outages

When a node is down, SwarmKit orders the stop of its tasks, and creates their successors. The successor of a pinned task
waits for the same node. If the task has run all the time, a restart gains nothing, and costs a database its quorum if
all members return at once. So the leader withdraws the order before the node hears of it (see [Resumer]).

All that the decision needs is in the store, so it does not matter which manager led during the outage. */

func isPinned(s *swarmapi.Service) bool { return s != nil && spec.PinsTasks(&s.Spec) }

// isRunning reports whether a task had started and not ended when its node last reported.
func isRunning(t *swarmapi.Task) bool {
	return t.Status.State == swarmapi.TaskStateStarting || t.Status.State == swarmapi.TaskStateRunning
}

// isOrderedToStop reports whether a running task is to be shut down. Its node may not know that yet.
func isOrderedToStop(t *swarmapi.Task) bool {
	return t.DesiredState == swarmapi.TaskStateShutdown && isRunning(t)
}

// MayResume reports whether the managers have ordered the stop of a pinned task only to start the same task on the
// same node. Such a task goes on if its node still runs it.
func MayResume(tx store.ReadTx, t *swarmapi.Task) bool {
	if !isOrderedToStop(t) || len(marks(t, markSuperseded)) > 0 {
		return false
	}
	s, n := store.GetService(tx, t.ServiceID), store.GetNode(tx, t.NodeID)
	if !isPinned(s) || n == nil || n.Spec.Availability == swarmapi.NodeAvailabilityDrain {
		return false
	}
	meetsConstraints := len(spec.Candidates([]*swarmapi.Node{n}, s.Spec.Task.Placement)) > 0
	return meetsConstraints && !orchestrator.IsTaskDirty(s, t, n) && ownsSlot(tx, s, t) && isTiedToNode(tx, s, t)
}

// othersInSlot returns the other tasks of t's slot. The slot of a global service is a node.
func othersInSlot(tx store.ReadTx, t *swarmapi.Task) []*swarmapi.Task {
	by := store.BySlot(t.ServiceID, t.Slot)
	if t.Slot == 0 {
		by = store.ByNodeID(t.NodeID)
	}
	tasks, _ := store.FindTasks(tx, by) // it fails only for other selectors
	return slices.DeleteFunc(tasks, func(other *swarmapi.Task) bool { return other.ID == t.ID || other.ServiceID != t.ServiceID })
}

// isUnstartedSuccessor reports whether next is to replace t, and no node has begun with it.
func isUnstartedSuccessor(next, t *swarmapi.Task) bool {
	return isWanted(next) && next.Status.State <= swarmapi.TaskStateAssigned && (next.NodeID == "" || next.NodeID == t.NodeID)
}

// ownsSlot reports whether the service still needs t's slot, and no later task has taken it.
func ownsSlot(tx store.ReadTx, s *swarmapi.Service, t *swarmapi.Task) bool {
	hasSuccessor := false
	for _, other := range othersInSlot(tx, t) {
		switch {
		case isUnstartedSuccessor(other, t):
			hasSuccessor = true
		case isWanted(other), hasRun(other) && byCreation(other, t) > 0:
			return false
		}
	}
	replicated := s.Spec.GetReplicated()
	if replicated == nil {
		return s.Spec.GetGlobal() != nil // not a job
	}
	if hasSuccessor {
		return true
	}
	// Either the service was scaled down, or its restart policy allows no successor.
	tasks, _ := store.FindTasks(tx, store.ByServiceID(s.ID))
	return uint64(wantedSlots(tasks, s.ID)) < replicated.Replicas
}

// isTiedToNode reports whether a successor could run only on t's node.
func isTiedToNode(tx store.ReadTx, s *swarmapi.Service, t *swarmapi.Task) bool {
	if s.Spec.GetGlobal() != nil {
		return true
	}
	nodes, _ := store.FindNodes(tx, store.All)
	volumes := spec.PinnedVolumes(t, spec.VolumePolicy(&s.Spec.Annotations, &s.Spec.Task))
	if len(volumes) == 0 {
		return len(spec.Candidates(nodes, s.Spec.Task.Placement)) == 1
	}
	// If a user's label sends the successor to another node, the Placer marks t as superseded.
	isKnown := slices.ContainsFunc(nodes, func(n *swarmapi.Node) bool { return hasAny(n, volumes) }) // else the next pass labels t's node
	return !isKnown || hasAny(findNode(nodes, t.NodeID), volumes)
}

// needlessSuccessors returns the tasks that were to replace t, if t has resumed. An orchestrator reads and writes
// in separate transactions, so it may create one just after that.
func needlessSuccessors(tx store.ReadTx, t *swarmapi.Task) []*swarmapi.Task {
	if !isWanted(t) || len(marks(t, markResumed)) == 0 {
		return nil
	}
	s := store.GetService(tx, t.ServiceID)
	if s == nil || orchestrator.IsTaskDirty(s, t, store.GetNode(tx, t.NodeID)) {
		return nil // an update with start-first
	}
	return slices.DeleteFunc(othersInSlot(tx, t), func(next *swarmapi.Task) bool { return !isUnstartedSuccessor(next, t) })
}

// NoNode is the ID of no node.
const NoNode = "none"

// Dismiss removes a needless task that no node has begun with. nodeID is the node of its predecessor, or [NoNode].
// With an empty ID the scheduler would keep the task in its queue, and apply its fence to the service's other tasks.
func Dismiss(tx store.Tx, next *swarmapi.Task, nodeID string) error {
	next.DesiredState = swarmapi.TaskStateRemove
	if next.Slot == 0 {
		// It is new. If it vanished while the allocator is at work, its addresses would never be released.
		return store.UpdateTask(tx, next)
	}
	// Any change of the service, even of a label, makes SwarmKit's updater replace a waiting task and watch the new
	// one. That update has to succeed, and not to hang or roll back. So the watchers see the task run before it is gone.
	next.NodeID, next.Status.State = nodeID, swarmapi.TaskStateRunning
	if err := store.UpdateTask(tx, next); err != nil {
		return err
	}
	return store.DeleteTask(tx, next.ID)
}

// reviewOutages returns the changes that remove needless successors and mark superseded tasks.
func reviewOutages(tx store.ReadTx) (changes []func(store.Tx) error) {
	services, _ := store.FindServices(tx, store.All)
	for _, s := range slices.DeleteFunc(services, func(s *swarmapi.Service) bool { return !isPinned(s) }) {
		tasks, _ := store.FindTasks(tx, store.ByServiceID(s.ID))
		for _, t := range tasks {
			for _, next := range needlessSuccessors(tx, t) {
				changes = append(changes, func(tx store.Tx) error { return Dismiss(tx, next, t.NodeID) })
			}
			if isOrderedToStop(t) && len(marks(t, markSuperseded)) == 0 && isDown(tx, t.NodeID) && !MayResume(tx, t) {
				setMarks(t, markSuperseded, "true")
				changes = append(changes, func(tx store.Tx) error { return store.UpdateTask(tx, t) })
			}
		}
	}
	return changes
}

func isDown(tx store.ReadTx, nodeID string) bool {
	n := store.GetNode(tx, nodeID)
	return n != nil && n.Status.State == swarmapi.NodeStatus_DOWN
}
