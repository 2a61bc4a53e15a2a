package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// This file measures how long the swarm of TestSwarmHeals takes to heal.

const (
	// healPatience is the time after which a swarm counts as broken. It includes elections, and tasks that start again.
	healPatience = 2 * time.Minute
	// slowHealing is the time after which a step is reported.
	slowHealing = 10 * time.Second
	// blockedCheck is the time after which a check that passes at its first attempt has waited for the swarm.
	blockedCheck = 3 * time.Second
)

// A healing is the time from the end of a fault until all checks have passed, one after the other.
type healing struct {
	t      *testing.T
	number int // of the step
	step   string
	began  time.Time
	checks []passedCheck
}

type passedCheck struct {
	name   string
	after  time.Duration // since the end of the fault
	reason string        // why it had to wait last; empty if it did not
}

// await waits until a check passes. It logs the errors that come late.
func (h *healing) await(name string, check func() error) {
	h.t.Helper()
	var reason, logged string
	first := time.Now()
	eventually.Within(healPatience).NoError(h.t, "the check of "+name+" passes", func() error {
		err := check()
		if err == nil {
			return nil
		}
		reason = fmt.Sprintf("%.300s", strings.Join(strings.Fields(err.Error()), " "))
		if start := fmt.Sprintf("%.40s", reason); h.elapsed() > slowHealing-2*time.Second && start != logged {
			h.t.Logf("%s after %v: %s", name, h.elapsed(), reason)
			logged = start
		}
		return err
	})
	if reason == "" && time.Since(first) > blockedCheck {
		reason = "its first attempt blocked"
	}
	h.checks = append(h.checks, passedCheck{name, h.elapsed(), reason})
}

func (h *healing) elapsed() time.Duration { return time.Since(h.began).Round(100 * time.Millisecond) }

func (h *healing) took() time.Duration { return h.checks[len(h.checks)-1].after }

// last returns the last check that had to wait.
func (h *healing) last() passedCheck {
	last := passedCheck{name: "none"}
	for _, c := range h.checks {
		if c.reason != "" {
			last = c
		}
	}
	return last
}

func (h *healing) String() string {
	times := make([]string, len(h.checks))
	for i, c := range h.checks {
		times[i] = fmt.Sprint(c.name, " ", c.after)
	}
	return fmt.Sprintf("step %d healed after %v, last check: %s (%s)", h.number, h.took(), h.last().name, strings.Join(times, ", "))
}

// summarize counts the slow steps, and lists them.
func summarize(healings []*healing) string {
	var slow []string
	byLast, until, slowest := make(map[string]int), make(map[string]int), make(map[string]time.Duration)
	for _, h := range healings {
		fault, _, _ := strings.Cut(h.step, " ")
		slowest[fault] = max(slowest[fault], h.took())
		for _, c := range h.checks {
			if c.after > slowHealing {
				until[c.name]++
			}
		}
		if last := h.last(); h.took() > slowHealing {
			byLast[last.name]++
			slow = append(slow, fmt.Sprintf("\nslow: %s, %v\n\t%s\n\t%s: %s", h.t.Name(), h, h.step, last.name, last.reason))
		}
	}
	return fmt.Sprintf("%d of %d steps took over %v\nby their last check: %v\nif the checks ended with this one: %v\nslowest by fault: %v%s",
		len(slow), len(healings), slowHealing, byLast, until, slowest, strings.Join(slow, ""))
}
