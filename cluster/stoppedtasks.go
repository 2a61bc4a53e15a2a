package cluster

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	swarmapi "github.com/moby/swarmkit/v2/api"
)

// stoppedTasksFile, in the state directory, has a line with the ID of each task that the last
// EndTasks has stopped. The managers still take these for running.
const stoppedTasksFile = "ovnd-stopped-tasks"

func (c *Cluster) saveStoppedTasks(stopped []*taskController) {
	if len(stopped) == 0 {
		return
	}
	var lines strings.Builder
	for _, tc := range stopped {
		lines.WriteString(tc.task.ID + "\n")
	}
	_ = os.WriteFile(filepath.Join(c.cfg.StateDir, stoppedTasksFile), []byte(lines.String()), 0o600) // else they count as failed
}

// markIfStopped makes the agent report "shutdown" instead of "failed" for a task that this node
// has stopped in its last run. A controller cannot choose that state: the agent reports it if
// its copy t of the task has it as the desired one. Restart policies treat both states alike.
func (c *Cluster) markIfStopped(t *swarmapi.Task) {
	if t.Status.State != swarmapi.TaskStateStarting && t.Status.State != swarmapi.TaskStateRunning {
		return
	}
	ids, _ := os.ReadFile(filepath.Join(c.cfg.StateDir, stoppedTasksFile)) // none after a crash
	if slices.Contains(strings.Fields(string(ids)), t.ID) {
		t.DesiredState = max(t.DesiredState, swarmapi.TaskStateShutdown)
	}
}
