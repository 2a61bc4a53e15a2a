package docker

import (
	"context"
	"slices"
	"time"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client"

	"github.com/ovnd/ovnd/internal/model"
)

// deadlockInterval is the least time between two searches for a deadlock, which list all tasks of the swarm.
const deadlockInterval = 2 * time.Second

// A deadlockSearch finds out whether the tasks of one service wait for each other's names.
type deadlockSearch struct {
	searched time.Time
	found    bool
}

// advice returns a warning when it first finds the deadlock, and otherwise "". tasks are those of the named service.
func (d *deadlockSearch) advice(ctx context.Context, manager client.APIClient, name string, tasks []swarm.Task) string {
	waitsForName := func(t swarm.Task) bool { _, ok := model.NameWaitOf(&t); return ok }
	if d.found || time.Since(d.searched) < deadlockInterval || !slices.ContainsFunc(tasks, waitsForName) {
		return ""
	}
	services, _ := manager.ServiceList(ctx, client.ServiceListOptions{}) // the next search tries again
	all, _ := manager.TaskList(ctx, client.TaskListOptions{})
	wait, found := model.NameDeadlocks(services.Items, all.Items)[name]
	if d.searched, d.found = time.Now(), found; !found {
		return ""
	}
	return wait.Warning(name)
}
