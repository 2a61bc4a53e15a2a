package remote

import (
	"strconv"
	"strings"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/server/swarmbackend"
)

// ShortID is the length of a container's ID in lists.
const ShortID = 12

// A TaskSource has the services and tasks.
type TaskSource interface {
	GetService(idOrName string, insertDefaults bool) (swarm.Service, error)
	GetTasks(swarmbackend.TaskListOptions) ([]swarm.Task, error)
}

// FindTask returns the task that term names, and the name of its container. term is that name, with or without the task's
// ID, or at least 12 digits of the container's ID. If a slot has several tasks, FindTask prefers the current task, then a
// running one, then the latest. Only managers know tasks: t is nil on other nodes.
func FindTask(s TaskSource, term string) (t *swarm.Task, name string) {
	term = strings.TrimPrefix(term, "/")
	matches := taskMatcher(s, term)
	if matches == nil {
		return nil, ""
	}
	tasks, _ := s.GetTasks(swarmbackend.TaskListOptions{}) // none without a leader
	for i := range tasks {
		next := &tasks[i]
		started := TaskRuns(next) || containerOf(next) != ""
		if !started || !matches(next) {
			continue
		}
		if t == nil || supersedes(next, t) {
			t = next
		}
	}
	if t == nil {
		return nil, ""
	}
	service, err := s.GetService(t.ServiceID, false)
	if err != nil {
		return nil, ""
	}
	return t, TaskName(service.Spec.Name, t)
}

// TaskName returns the name of a task's container.
func TaskName(service string, t *swarm.Task) string { return service + "." + Slot(t) + "." + t.ID }

// taskMatcher returns a test for the tasks that term names, or nil if it cannot name any.
func taskMatcher(s TaskSource, term string) func(*swarm.Task) bool {
	name, rest, dotted := strings.Cut(term, ".")
	switch {
	case s == nil: // a guest
		return nil
	case dotted:
		service, err := s.GetService(name, false)
		if err != nil {
			return nil
		}
		return func(t *swarm.Task) bool {
			sameSlot := rest == Slot(t) || rest == Slot(t)+"."+t.ID
			return t.ServiceID == service.ID && sameSlot
		}
	case len(term) >= ShortID && strings.Trim(term, "0123456789abcdef") == "":
		return func(t *swarm.Task) bool { return strings.HasPrefix(containerOf(t), term) }
	}
	return nil
}

// Slot returns a task's slot, or its node's ID if the service is global.
func Slot(t *swarm.Task) string {
	if t.Slot == 0 {
		return t.NodeID
	}
	return strconv.Itoa(t.Slot)
}

func containerOf(t *swarm.Task) string {
	if t.Status.ContainerStatus == nil {
		return ""
	}
	return t.Status.ContainerStatus.ContainerID
}

// TaskRuns reports whether a task is in state running.
func TaskRuns(t *swarm.Task) bool { return t.Status.State == swarm.TaskStateRunning }

// isCurrent reports whether a task has started, healthy or not, and is meant to run. The task of a node that is down
// stays in state running, although it has a successor.
func isCurrent(t *swarm.Task) bool {
	return t.DesiredState == swarm.TaskStateRunning && (TaskRuns(t) || t.Status.State == swarm.TaskStateStarting)
}

func supersedes(a, b *swarm.Task) bool {
	if isCurrent(a) != isCurrent(b) {
		return isCurrent(a)
	}
	if TaskRuns(a) != TaskRuns(b) {
		return TaskRuns(a)
	}
	return a.CreatedAt.After(b.CreatedAt)
}
