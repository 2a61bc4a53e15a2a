package cluster

import (
	"fmt"
	"slices"
	"testing"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/internal/cluster/volumes"
)

func TestEndedTasks(t *testing.T) {
	const running, shutdown, remove = swarmapi.TaskStateRunning, swarmapi.TaskStateShutdown, swarmapi.TaskStateRemove
	nodes := []*swarmapi.Node{
		{ID: "down", Status: swarmapi.NodeStatus{State: swarmapi.NodeStatus_DOWN}},
		{ID: "ready", Status: swarmapi.NodeStatus{State: swarmapi.NodeStatus_READY}},
	}
	for name, c := range map[string]struct {
		node       string
		slot       uint64
		desired    swarmapi.TaskState
		successors []string // their nodes
		want       bool
	}{
		"replaced":               {"down", 1, shutdown, []string{"ready"}, true},
		"removed or scaled down": {"down", 1, remove, nil, true},
		"global":                 {"down", 0, shutdown, nil, true},
		"still wanted":           {"down", 1, running, nil, false},
		"pinned":                 {"down", 1, shutdown, []string{""}, false},
		"pinned and assigned":    {"down", 1, shutdown, []string{"down"}, false},
		"draining":               {"ready", 1, shutdown, []string{"other"}, false},
	} {
		s := store.NewMemoryStore(nil)
		add := func(id, node string, desired swarmapi.TaskState) {
			task := &swarmapi.Task{ID: id, ServiceID: "web", Slot: c.slot, NodeID: node, DesiredState: desired}
			task.Status.State, task.Spec.Runtime = running, &swarmapi.TaskSpec_Container{Container: new(swarmapi.ContainerSpec)}
			if err := s.Update(func(tx store.Tx) error { return store.CreateTask(tx, task) }); err != nil {
				t.Fatal(err)
			}
		}
		add("old", c.node, c.desired)
		for i, node := range c.successors {
			add(fmt.Sprint("new", i), node, running)
		}
		if got := endedTasks(s, nodes, []string{"old"}); slices.Equal(got, []string{"old"}) != c.want || len(got) > 1 {
			t.Errorf("%s: the ended tasks are %q", name, got)
		}
		_ = s.Close()
	}
}

func TestDisplacedTaskStaysEnded(t *testing.T) {
	for message, want := range map[string]int{endedWithNode: 1, "shutdown": 0} { // its node has reported the latter
		s := store.NewMemoryStore(nil)
		task := &swarmapi.Task{ID: "old", Status: swarmapi.TaskStatus{State: swarmapi.TaskStateShutdown, Message: message}}
		volumes.MarkDisplaced(task)
		if err := s.Update(func(tx store.Tx) error { return store.CreateTask(tx, task) }); err != nil {
			t.Fatal(err)
		}
		if got := endedTasks(s, nil, []string{"old"}); len(got) != want {
			t.Errorf("with the message %q the ended tasks are %q", message, got)
		}
		_ = s.Close()
	}
}
