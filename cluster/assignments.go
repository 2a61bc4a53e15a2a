package cluster

import (
	"sync"

	swarmapi "github.com/moby/swarmkit/v2/api"
)

// An assignmentTable has the tasks that the managers want this node to run, according to one session.
//
// The agent tells each task's controller of a change, but in no order, and up to a second late. The table has all
// changes of a message before the agent sees any. So a task that is told to start can rely on it for its predecessor.
type assignmentTable struct {
	mu     sync.Mutex
	wanted map[string]bool // by ID
}

// apply records a message. The first one of a session has all tasks.
func (a *assignmentTable) apply(m *swarmapi.AssignmentsMessage) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.wanted == nil || m.Type == swarmapi.AssignmentsMessage_COMPLETE {
		a.wanted = make(map[string]bool)
	}
	for _, change := range m.Changes {
		switch t := change.Assignment.GetTask(); {
		case t == nil: // a secret or config
		case change.Action == swarmapi.AssignmentChange_AssignmentActionRemove:
			delete(a.wanted, t.ID)
		default:
			a.wanted[t.ID] = t.DesiredState == swarmapi.TaskStateRunning || t.DesiredState == swarmapi.TaskStateCompleted // the latter for jobs
		}
	}
}

// WantsRunning reports whether the managers want a task to run on this node now. It reports false while they delay the
// task's start, after they have ordered its stop, and until they have sent this node its tasks.
func (c *Cluster) WantsRunning(taskID string) bool {
	s := c.tasks.assignments.Load()
	if s == nil {
		return false
	}
	s.table.mu.Lock()
	defer s.table.mu.Unlock()
	return s.table.wanted[taskID]
}
