package cluster

import (
	"bytes"
	"fmt"
	"os"
	"regexp"
	"slices"
	"testing"
)

// swarmkitRaces are functions of SwarmKit with a known, harmless race.
var swarmkitRaces = []string{
	// A second after a cancelled call, the task manager reads a variable that its end sets to
	// nil. At worst this blocks a goroutine.
	"agent.(*taskManager).run.func",
	// It swaps the pointer to a member's record, which others read without the lock.
	"membership.(*Cluster).UpdateMember",
	// The scheduler replaces nil by an empty slice in the store's copy of a task that it has not
	// assigned itself: an attachment on a drained node.
	"scheduler.(*NodeInfo).addTask",
	"genericresource.ClaimResources",
}

// isKnownRace reports whether one of the two accesses in a report is in swarmkitRaces. The stacks
// that created the goroutines do not count.
func isKnownRace(report []byte) bool {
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

// topFrame matches the function that has made an access. A race further up, in a task's
// controller for example, is ours.
var topFrame = regexp.MustCompile(`by (?:main )?goroutine.*:\n(?:  runtime\..*\n.*\n)*(.*)`)

// testLog copies a child's log to the test's log, and fails the test if there is a
// race.
type testLog struct {
	t      *testing.T
	prefix string
	report []byte // the incomplete report of the race detector
	inside bool
}

// raceBorder begins and ends each report of the race detector.
var raceBorder = []byte("==================\n")

func (l *testLog) Write(p []byte) (int, error) {
	l.report = append(l.report, p...)
	for {
		part, rest, found := bytes.Cut(l.report, raceBorder)
		if !found {
			break
		}
		if l.inside && !isKnownRace(part) {
			l.t.Errorf("%s: %s", l.prefix, part)
		}
		l.report, l.inside = rest, !l.inside
	}
	if !l.inside {
		l.report = l.report[max(0, len(l.report)-len(raceBorder)):] // a border may arrive in two parts
	}
	if testing.Verbose() {
		fmt.Fprintf(os.Stderr, "%s: %s", l.prefix, p)
	}
	return len(p), nil
}
