package model

import "fmt"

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

// OldSlotManager returns the message about a manager without [EngineLabelSlots] in a swarm with stable slots.
func OldSlotManager(hostname string) string {
	return fmt.Sprintf("manager %s cannot apply the label %s=%s, so slots would lose their addresses and volumes while it leads: upgrade or demote it",
		hostname, LabelSlots, SlotsStable)
}
