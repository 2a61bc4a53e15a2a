package volumes

import (
	"maps"
	"net/netip"
	"testing"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/label"
)

// oneReplica says that the service of slotTask has one stable slot.
var oneReplica = map[string]*swarmapi.ReplicatedService{"db": {Replicas: 1}}

// slotTask returns a task in the first stable slot of the service "db".
func slotTask(id, node string, state, desired swarmapi.TaskState) *swarmapi.Task {
	return &swarmapi.Task{
		ID: id, ServiceID: "db", Slot: 1, NodeID: node, DesiredState: desired, Status: swarmapi.TaskStatus{State: state},
		ServiceAnnotations: swarmapi.Annotations{Labels: map[string]string{label.StableSlots.Key: "stable"}},
		Spec:               swarmapi.TaskSpec{Runtime: &swarmapi.TaskSpec_Container{Container: new(swarmapi.ContainerSpec)}},
	}
}

func TestSurplusSlotStaysHeld(t *testing.T) {
	low := slotTask("low", "", swarmapi.TaskStateNew, swarmapi.TaskStateRunning)
	high := slotTask("high", "", swarmapi.TaskStateNew, swarmapi.TaskStateRunning)
	high.Slot = 2
	p := volumePlan{tasks: []*swarmapi.Task{low, high}, stable: oneReplica}
	if p.decide(); IsHeld(low) || !IsHeld(high) {
		t.Errorf("slot 1 is held: %v, and slot 2: %v", IsHeld(low), IsHeld(high))
	}
}

// SwarmKit starts the successor when it sees this task end. It does not watch for a deletion.
func TestQueuedTaskEndsBeforeItIsDeleted(t *testing.T) {
	for _, placed := range []bool{false, true} {
		old := slotTask("old", "", swarmapi.TaskStatePending, swarmapi.TaskStateShutdown)
		if placed {
			setMarks(old, markPlaced, "true")
		}
		p := volumePlan{tasks: []*swarmapi.Task{old}, stable: oneReplica}
		if p.decide(); old.Status.State != swarmapi.TaskStateShutdown || len(p.changedTasks) != 1 || len(p.deletedTasks) != 1 {
			t.Errorf("placed %v: the task is %v, with %d changes and %d deletions", placed, old.Status.State, len(p.changedTasks), len(p.deletedTasks))
		}
	}
}

func TestStableSlotWaitsForPredecessor(t *testing.T) {
	addrs := Addrs{"net": netip.MustParseAddr("10.0.0.5")}
	for _, c := range []struct {
		old   swarmapi.TaskState
		node  swarmapi.NodeStatus_State
		waits bool
	}{
		{swarmapi.TaskStateRunning, swarmapi.NodeStatus_READY, true},
		{swarmapi.TaskStateAssigned, swarmapi.NodeStatus_UNKNOWN, true},
		{swarmapi.TaskStateRunning, swarmapi.NodeStatus_DOWN, false},
		{swarmapi.TaskStateShutdown, swarmapi.NodeStatus_READY, false},
	} {
		next := slotTask("next", "", swarmapi.TaskStateNew, swarmapi.TaskStateRunning)
		p := volumePlan{
			nodes:  []*swarmapi.Node{{ID: "a", Status: swarmapi.NodeStatus{State: c.node}}},
			tasks:  []*swarmapi.Task{slotTask("old", "a", c.old, swarmapi.TaskStateShutdown), next},
			stable: oneReplica, addrs: map[string]Addrs{"next": addrs},
		}
		if p.decide(); IsHeld(next) != c.waits || maps.Equal(SlotAddrs(next), addrs) == c.waits {
			t.Errorf("%+v: the successor says %q, and has the addresses %v", c, next.Status.Err, SlotAddrs(next))
		}
	}
}
