package docker

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client"

	"github.com/ovnd/ovnd/internal/model"
)

// deadlockInterval is the least time between two searches for a deadlock, which list all tasks of the swarm.
const deadlockInterval = 2 * time.Second

// A nameDeadlock is the result of the last search for the service that a command waits for.
type nameDeadlock struct {
	searched      time.Time
	wait          model.NameWait
	found, warned bool
}

// adviseStableSlots tells the user if the tasks of a service wait for each other's names. On a terminal the advice
// replaces their progress bars, which would overwrite a warning.
func (s *apiClient) adviseStableSlots(ctx context.Context, tasks []swarm.Task) {
	d := &s.deadlock
	if d.warned || !slices.ContainsFunc(tasks, func(t swarm.Task) bool { _, ok := model.NameWaitOf(&t); return ok }) {
		return
	}
	if time.Since(d.searched) >= deadlockInterval {
		services, _ := s.APIClient.ServiceList(ctx, client.ServiceListOptions{}) // the next search tries again
		all, _ := s.APIClient.TaskList(ctx, client.TaskListOptions{})
		name := s.serviceName(ctx, tasks[0].ServiceID)
		d.wait, d.found = model.NameDeadlocks(services.Items, all.Items)[name]
		d.searched = time.Now()
		quiet, _ := s.cmd.Flags().GetBool("quiet") // false for a command without the flag
		if d.warned = d.found && (s.progress != nil || quiet); d.warned {
			s.cli.Warn([]string{d.wait.Warning(name)})
			return
		}
	}
	for i, t := range tasks {
		if d.found && t.Status.Err == "" && t.Status.State != swarm.TaskStateRunning {
			tasks[i].Status.Err = fmt.Sprintf("add the label %s=%s: %s resolves only when healthy", model.LabelSlots, model.SlotsStable, d.wait.Name)
		}
	}
}
