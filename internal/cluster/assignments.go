package cluster

import (
	"sync"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/cluster/volumes"
)

// An assignmentTable has the tasks that the managers want this node to run, according to one session.
//
// The agent tells each task's controller of a change, but in no order, and up to a second late. The table has all
// changes of a message before the agent sees any. So a task that is told to start can rely on it for its predecessor.
type assignmentTable struct {
	mu    sync.Mutex
	tasks map[string]assignment // by ID
}

// An assignment is what the managers have decided about a task.
type assignment struct {
	wanted    bool // it is to run now
	removed   bool // it is to stop, and no task takes its place: after a scale-down, or the removal of its service
	displaced bool // see [volumes.MarkDisplaced]
}

// apply records a message. The first one of a session has all tasks.
func (a *assignmentTable) apply(m *swarmapi.AssignmentsMessage) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.tasks == nil || m.Type == swarmapi.AssignmentsMessage_COMPLETE {
		a.tasks = make(map[string]assignment)
	}
	for _, change := range m.Changes {
		switch t := change.Assignment.GetTask(); {
		case t == nil: // a secret or config
		case change.Action == swarmapi.AssignmentChange_AssignmentActionRemove:
			delete(a.tasks, t.ID)
		default:
			wanted := t.DesiredState == swarmapi.TaskStateRunning || t.DesiredState == swarmapi.TaskStateCompleted // the latter for jobs
			a.tasks[t.ID] = assignment{wanted, t.DesiredState == swarmapi.TaskStateRemove, volumes.IsDisplaced(t)}
		}
	}
}

// WantsRunning reports whether the managers want a task to run on this node now. It reports false while they delay the
// task's start, after they have ordered its stop, and until they have sent this node its tasks.
func (c *Cluster) WantsRunning(taskID string) bool { return c.assignment(taskID).wanted }

// isDeleted reports whether the managers have sent this node its tasks, and a task is not among them.
func (c *Cluster) isDeleted(taskID string) bool {
	s := c.tasks.assignments.Load()
	if s == nil {
		return false
	}
	s.table.mu.Lock()
	defer s.table.mu.Unlock()
	_, assigned := s.table.tasks[taskID]
	return s.table.tasks != nil && !assigned
}

func (c *Cluster) assignment(taskID string) assignment {
	s := c.tasks.assignments.Load()
	if s == nil {
		return assignment{}
	}
	s.table.mu.Lock()
	defer s.table.mu.Unlock()
	return s.table.tasks[taskID]
}
