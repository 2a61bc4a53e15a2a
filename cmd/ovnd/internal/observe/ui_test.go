//go:build linux

package observe

import (
	"maps"
	"testing"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/ui"
)

// The swarm reports the tasks of a node that is down as running.
func TestTasksOfDeadNode(t *testing.T) {
	task := func(id, node string, state, desired swarm.TaskState) swarm.Task {
		return swarm.Task{ID: id, ServiceID: "web", NodeID: node, Status: swarm.TaskStatus{State: state}, DesiredState: desired}
	}
	st := ui.State{
		Nodes:    []ui.Node{{ID: "up", State: "ready"}, {ID: "dead", State: "down"}},
		Services: []ui.Service{{ID: "web", Desired: 3}},
	}
	addTasks(&st, []swarm.Task{
		task("a", "up", swarm.TaskStateRunning, swarm.TaskStateRunning),
		task("b", "dead", swarm.TaskStateRunning, swarm.TaskStateRunning),
		task("replaced", "dead", swarm.TaskStateRunning, swarm.TaskStateShutdown),
		task("c", "up", swarm.TaskStatePreparing, swarm.TaskStateRunning),
		task("stopping", "up", swarm.TaskStateRunning, swarm.TaskStateShutdown),
		task("ended", "up", swarm.TaskStateComplete, swarm.TaskStateShutdown),
	}, map[string]string{"web": "web"})
	got := make(map[string]string)
	for _, task := range st.Tasks {
		got[task.ID] = task.State
	}
	want := map[string]string{"a": "running", "b": "unreachable", "c": "preparing", "stopping": "running"}
	if !maps.Equal(got, want) {
		t.Errorf("tasks %v, want %v", got, want)
	}
	if st.Services[0].Running != 2 {
		t.Errorf("%d running, want 2", st.Services[0].Running)
	}
}
