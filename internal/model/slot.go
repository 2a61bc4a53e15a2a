package model

import "fmt"

// An Assignment is what the managers want of a task on this node. It is zero for a task that they have not assigned.
type Assignment struct {
	// Run is set if the task is to run now. It is not set while the managers delay the start, or after they order a stop.
	Run bool
	// SpecVersion is the version of the service from which the task was created.
	SpecVersion uint64
}

// A PredecessorError reports that a task cannot start now, because an earlier task of its slot still has processes.
// The task's command has not run.
type PredecessorError struct {
	Task  string // the earlier task's name; empty: unknown
	Mount string // the source of one of its mounts
}

func (e PredecessorError) Error() string {
	if e.Task == "" {
		return "waiting for a task of the node's last run to end: it may use the same volumes"
	}
	return fmt.Sprintf("waiting for task %s to end: it still uses %s", e.Task, e.Mount)
}
