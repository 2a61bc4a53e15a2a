package model

import "fmt"

// A PredecessorError reports that a task cannot start now, because an earlier task of its slot still has processes.
// The task's command has not run.
type PredecessorError struct {
	Task string // the earlier task's name; empty: unknown
	Uses string // the source of one of its mounts, or its address
}

func (e PredecessorError) Error() string {
	if e.Task == "" {
		return "waiting for a task of the node's last run to end: it may use the same volumes"
	}
	return fmt.Sprintf("waiting for task %s to end: it still uses %s", e.Task, e.Uses)
}

// EngineLabelSlots is "true" on nodes that know the label ovnd.slots.
const EngineLabelSlots = "ovnd.stable-slots"

// MaxStableSlots limits the replicas of a service with stable slots. Their addresses have to fit into one entry of
// the managers' log.
const MaxStableSlots = 1000
