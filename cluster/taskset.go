package cluster

import (
	"context"
	"sync"
)

// A taskSet holds the controllers of this node's tasks.
type taskSet struct {
	mu     sync.Mutex
	byID   map[string]*taskController
	ending bool // new tasks are cancelled at once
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
}

// HasTask reports whether a task is assigned to this node, running or not.
func (c *Cluster) HasTask(id string) bool {
	c.tasks.mu.Lock()
	defer c.tasks.mu.Unlock()
	return c.tasks.byID[id] != nil
}

// begin allows new tasks.
func (s *taskSet) begin() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ending = false
}

// end prevents new tasks and returns the controllers of the existing ones.
func (s *taskSet) end() []*taskController {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ending = true
	all := make([]*taskController, 0, len(s.byID))
	for _, tc := range s.byID {
		all = append(all, tc)
	}
	return all
}

// EndTasks stops this node's tasks gracefully, kills those that still run after eleven
// seconds, and prevents new ones until the node starts or joins a swarm again. Run and
// Leave call it too; a node that stops calls it earlier, while its data path still
// works. The managers learn of it only when the node has gone.
func (c *Cluster) EndTasks(ctx context.Context) {
	var wg sync.WaitGroup
	stopped := c.tasks.end()
	for _, tc := range stopped {
		wg.Go(func() {
			if err := tc.Remove(ctx); err != nil {
				c.log.Warn("task may still run", "task", tc.task.Name, "error", err)
			}
		})
	}
	wg.Wait()
	c.saveStoppedTasks(stopped)
}
