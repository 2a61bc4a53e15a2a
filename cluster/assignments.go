package cluster

import (
	"sync"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/model"
)

// An assignmentTable has what the managers want of this node's tasks, according to one session.
//
// The agent tells each task's controller of a change, but in no order, and up to a second late. The table has all
// changes of a message before the agent sees any. So a task that is told to start can rely on it for its predecessor.
type assignmentTable struct {
	mu    sync.Mutex
	tasks map[string]model.Assignment // by ID
}

// apply records a message. The first one of a session has all tasks.
func (a *assignmentTable) apply(m *swarmapi.AssignmentsMessage) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.tasks == nil || m.Type == swarmapi.AssignmentsMessage_COMPLETE {
		a.tasks = make(map[string]model.Assignment)
	}
	for _, change := range m.Changes {
		switch t := change.Assignment.GetTask(); {
		case t == nil: // a secret or config
		case change.Action == swarmapi.AssignmentChange_AssignmentActionRemove:
			delete(a.tasks, t.ID)
		default:
			a.tasks[t.ID] = assignmentOf(t)
		}
	}
}

func assignmentOf(t *swarmapi.Task) (a model.Assignment) {
	a.Run = t.DesiredState == swarmapi.TaskStateRunning || t.DesiredState == swarmapi.TaskStateCompleted // the latter for jobs
	if t.SpecVersion != nil {
		a.SpecVersion = t.SpecVersion.Index
	}
	return a
}

// Assignment returns what the managers last wanted of a task. It is zero until they have sent this node its tasks.
func (c *Cluster) Assignment(taskID string) model.Assignment {
	s := c.tasks.assignments.Load()
	if s == nil {
		return model.Assignment{}
	}
	s.table.mu.Lock()
	defer s.table.mu.Unlock()
	return s.table.tasks[taskID]
}
