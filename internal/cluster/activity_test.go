package cluster

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/model"
)

// TestActivity: the manager knows what a task waits for, and the task starts when that ends.
func TestActivity(t *testing.T) {
	m := taskNode(t)
	arrived := filepath.Join(t.TempDir(), "arrived")
	id := m.create(testService("web", "await", 1, arrived))
	m.awaitTasks("the task says what it waits for", id, 1, func(task swarm.Task) bool {
		return task.Status.State == swarm.TaskStatePreparing && task.Status.Message == "waiting for "+arrived && task.Status.Err == ""
	})
	if err := os.WriteFile(arrived, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	m.awaitTasks("the task runs", id, 1, func(task swarm.Task) bool { return running(task) && task.Status.Message == "started" })
}

func TestServingIsReported(t *testing.T) {
	m := taskNode(t)
	id := m.create(testService("web", "server", 2))
	m.awaitTasks("the tasks say that they serve", id, 2, func(task swarm.Task) bool {
		return running(task) && task.Status.Message == model.TaskServes && task.Status.ContainerStatus.ContainerID != ""
	})
}
