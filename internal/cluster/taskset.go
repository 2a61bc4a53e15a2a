package cluster

import (
	"context"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// A taskSet holds the controllers of this node's tasks.
type taskSet struct {
	assignments atomic.Pointer[assignmentStream] // of the agent's latest session; nil: none yet

	mu     sync.Mutex
	byID   map[string]*taskController
	ending bool // new tasks are cancelled at once
	// drained has the last messages of the tasks that have drained since then. The agent still reports them as running.
	drained map[string]string
}

// add adds a controller. It cancels an earlier controller of the same task, which
// belongs to an agent that has ended.
func (s *taskSet) add(tc *taskController) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if old := s.byID[tc.task.ID]; old != nil {
		old.cancel()
	}
	if s.byID == nil {
		s.byID = make(map[string]*taskController)
	}
	s.byID[tc.task.ID] = tc
	if s.ending {
		tc.cancel()
	}
}

func (s *taskSet) forget(tc *taskController) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byID[tc.task.ID] == tc {
		delete(s.byID, tc.task.ID)
	}
	if message := tc.draining.Load(); message != nil && s.ending {
		s.drained[tc.task.ID] = *message
	}
}

// HasTask reports whether a task is assigned to this node, running or not.
func (c *Cluster) HasTask(id string) bool {
	c.tasks.mu.Lock()
	defer c.tasks.mu.Unlock()
	return c.tasks.byID[id] != nil
}

// running returns the IDs of the tasks that may go on after an outage.
func (s *taskSet) running() (ids []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for id, tc := range s.byID {
		if tc.mayGoOn() {
			ids = append(ids, id)
		}
	}
	return ids
}

// begin allows new tasks.
func (s *taskSet) begin() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ending, s.drained = false, nil
}

// end prevents new tasks and returns the controllers of the existing ones.
func (s *taskSet) end() []*taskController {
	s.mu.Lock()
	if !s.ending {
		s.ending, s.drained = true, make(map[string]string)
	}
	s.mu.Unlock()
	return s.all()
}

func (s *taskSet) all() []*taskController {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.byID))
}

// EndTasks stops this node's tasks gracefully, kills those that still run after eleven
// seconds, and prevents new ones until the node starts or joins a swarm again. Run and
// Leave call it too; a node that stops calls it earlier, while its data path still
// works. The managers learn of it only when the node has gone.
func (c *Cluster) EndTasks(ctx context.Context) {
	var wg sync.WaitGroup
	tasks := c.tasks.end()
	stopped := make([]string, 0, len(tasks))
	for _, tc := range tasks {
		stopped = append(stopped, tc.task.ID)
		tc.hurry()
		wg.Go(func() {
			if err := tc.Remove(ctx); err != nil {
				c.log.Warn("cannot stop a task: it may still be running", "task", tc.task.Name, "error", err)
			}
		})
	}
	// Before the wait, so that the next run completes these stops if the node is killed meanwhile.
	statedir.SaveStoppedTasks(c.cfg.StateDir, stopped)
	wg.Wait()
}

// markIfStopped makes the agent report "shutdown" instead of "failed" for a task that this node
// has stopped in its last run. A controller cannot choose that state: the agent reports it if
// its copy t of the task has it as the desired one. Restart policies treat both states alike.
func (c *Cluster) markIfStopped(t *swarmapi.Task) {
	if t.Status.State != swarmapi.TaskStateStarting && t.Status.State != swarmapi.TaskStateRunning {
		return
	}
	ids, _ := os.ReadFile(filepath.Join(c.cfg.StateDir, statedir.StoppedTasksFile)) // none after a crash
	if slices.Contains(strings.Fields(string(ids)), t.ID) {
		t.DesiredState = max(t.DesiredState, swarmapi.TaskStateShutdown)
	}
}
