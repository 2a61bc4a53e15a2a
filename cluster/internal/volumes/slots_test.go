package volumes

import (
	"maps"
	"net/netip"
	"testing"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/model"
)

func TestStableSlotWaitsForPredecessor(t *testing.T) {
	addrs := Addrs{"net": netip.MustParseAddr("10.0.0.5")}
	task := func(id, node string, state, desired swarmapi.TaskState) *swarmapi.Task {
		return &swarmapi.Task{
			ID: id, ServiceID: "db", Slot: 1, NodeID: node, DesiredState: desired, Status: swarmapi.TaskStatus{State: state},
			ServiceAnnotations: swarmapi.Annotations{Labels: map[string]string{model.LabelSlots: model.SlotsStable}},
			Spec:               swarmapi.TaskSpec{Runtime: &swarmapi.TaskSpec_Container{Container: new(swarmapi.ContainerSpec)}},
		}
	}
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
		next := task("next", "", swarmapi.TaskStateNew, swarmapi.TaskStateRunning)
		p := volumePlan{
			nodes:  []*swarmapi.Node{{ID: "a", Status: swarmapi.NodeStatus{State: c.node}}},
			tasks:  []*swarmapi.Task{task("old", "a", c.old, swarmapi.TaskStateShutdown), next},
			stable: map[string]bool{"db": true}, addrs: map[string]Addrs{"next": addrs},
		}
		if p.decide(); IsHeld(next) != c.waits || maps.Equal(SlotAddrs(next), addrs) == c.waits {
			t.Errorf("%+v: the successor says %q, and has the addresses %v", c, next.Status.Err, SlotAddrs(next))
		}
	}
}
