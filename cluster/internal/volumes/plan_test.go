package volumes

import (
	"strings"
	"testing"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/cluster/spec"
)

// A service that is pinned later, also after its removal, finds its data. Between two copies the user chooses.
func TestLaterPin(t *testing.T) {
	newNode := func(id string) *swarmapi.Node {
		return &swarmapi.Node{ID: id, Description: &swarmapi.NodeDescription{Hostname: id}, Status: swarmapi.NodeStatus{State: swarmapi.NodeStatus_READY}}
	}
	nodes := []*swarmapi.Node{newNode("a"), newNode("b")}
	pass := func(policy, node string, state swarmapi.TaskState) *swarmapi.Task {
		task := &swarmapi.Task{ServiceID: "db", Slot: 1, NodeID: node, DesiredState: swarmapi.TaskStateRunning, Status: swarmapi.TaskStatus{State: state}}
		task.ServiceAnnotations.Labels = map[string]string{spec.LabelVolumes: policy}
		task.Spec.Runtime = &swarmapi.TaskSpec_Container{Container: &swarmapi.ContainerSpec{Mounts: []swarmapi.Mount{{Type: swarmapi.MountTypeVolume, Source: "data"}}}}
		(&volumePlan{nodes: nodes, tasks: []*swarmapi.Task{task}, policies: map[string]string{"db": policy}}).decide()
		return task
	}
	pass("", "b", swarmapi.TaskStateRunning)
	if task := pass(spec.VolumesPin, "", swarmapi.TaskStateNew); task.NodeID != "b" {
		t.Fatalf("with the volume on b the task goes to %q: %s", task.NodeID, task.Status.Err)
	}
	pass("", "a", swarmapi.TaskStateRunning)
	for _, state := range []swarmapi.NodeStatus_State{swarmapi.NodeStatus_DOWN, swarmapi.NodeStatus_READY} {
		nodes[1].Status.State = state
		if task := pass(spec.VolumesPin, "", swarmapi.TaskStateNew); task.NodeID != "" || !strings.Contains(task.Status.Err, "nodes a, b each have a volume data") {
			t.Fatalf("with two copies, and b %s, the task goes to %q: %s", state, task.NodeID, task.Status.Err)
		}
	}
	nodes[1].Spec.Annotations.Labels[spec.LabelVolumePrefix+"data"] = ""
	if task := pass(spec.VolumesPin, "", swarmapi.TaskStateNew); task.NodeID != "b" {
		t.Errorf("the user has chosen b, and the task goes to %q: %s", task.NodeID, task.Status.Err)
	}
}
