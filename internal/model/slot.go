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

const (
	// LabelSlots is the label of a replicated service that gives each slot a lasting identity. Its only value is
	// [SlotsStable].
	LabelSlots = "ovnd.slots"
	// SlotsStable keeps the names, addresses and volumes of each slot.
	SlotsStable = "stable"
	// EngineLabelSlots is "true" on nodes that know [LabelSlots].
	EngineLabelSlots = "ovnd.stable-slots"
)

// HasStableSlots reports whether the labels of a service ask for stable slots.
func HasStableSlots(labels map[string]string) bool { return labels[LabelSlots] == SlotsStable }

// MaxStableSlots limits the replicas of a service with stable slots. Their addresses have to fit into one entry of
// the managers' log.
const MaxStableSlots = 1000
