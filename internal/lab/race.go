package lab

import (
	"bytes"
	"regexp"
	"slices"
)

// swarmkitRaces are functions of SwarmKit with a known, harmless race.
var swarmkitRaces = []string{
	// A second after a cancelled call, the task manager reads a variable that its end sets to
	// nil. At worst this blocks a goroutine.
	"agent.(*taskManager).run.func",
	// It swaps the pointer to a member's record, which others read without the lock. Join has filled it in.
	"membership.(*Cluster).UpdateMember",
	"raft.(*Node).Join(",
	// The scheduler replaces nil by an empty slice in the store's copy of a task that it has not
	// assigned itself: an attachment on a drained node.
	"scheduler.(*NodeInfo).addTask",
	"genericresource.ClaimResources",
	// It replaces the heartbeat's period, which a heartbeat reads without the lock. That one then
	// gets the old period or the new one.
	"dispatcher.(*nodeStore).updatePeriod",
}

// IsKnownRace reports whether one of the two accesses in a report of the race detector is a
// harmless one of SwarmKit. The stacks that created the goroutines do not count.
func IsKnownRace(report []byte) bool {
	// topFrame matches the function that has made an access. A race further up, in a task's
	// controller for example, is ours.
	topFrame := regexp.MustCompile(`by (?:main )?goroutine.*:\n(?:  runtime\..*\n.*\n)*(.*)`)
	accesses, _, _ := bytes.Cut(report, []byte("\nGoroutine "))
	return slices.ContainsFunc(swarmkitRaces, func(name string) bool {
		for access := range bytes.SplitSeq(accesses, []byte("\n\n")) {
			if top := topFrame.FindSubmatch(access); top != nil && bytes.Contains(top[1], []byte(name)) {
				return true
			}
		}
		return false
	})
}
