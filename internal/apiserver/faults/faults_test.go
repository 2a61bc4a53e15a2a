package faults

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/policy/fault"
)

func TestStackOfEnd(t *testing.T) {
	names := make(map[string][]fault.Names)
	for stack, services := range map[string]string{"": "web", "shop": "shop_db shop_web shop_cache shop_worker", "Blog": "Blog_db"} {
		for name := range strings.FieldsSeq(services) {
			names[stack] = append(names[stack], fault.NamesOf(name, name))
		}
	}
	for end, want := range map[string]string{
		"web": "", "shop_db:80": "", "cache": "shop", "w*": "shop", "*": "", "none": "", "web,cache,none": ",shop", "[::2]:80,cache": ",shop",
		"web,db": "db is in the stacks Blog and shop: write its full name, such as Blog_db",
	} {
		got, err := stacksOf(end, names)
		if err != nil {
			got = err.Error()
		}
		if got != want {
			t.Errorf("%s: %q, want %q", end, got, want)
		}
	}
}

// A scriptedNode answers each request to apply a fault in the same way.
type scriptedNode struct {
	faultNode
	applied fault.Applied
	err     error
}

func (n scriptedNode) put(context.Context, *fault.Fault) (fault.Applied, error) {
	return n.applied, n.err
}

func TestFaultGaps(t *testing.T) {
	counts := types.FaultCounts{Packets: 1}
	answers := map[string]scriptedNode{
		"new": {applied: fault.Applied{New: true, Counts: counts}}, "new-idle": {applied: fault.Applied{New: true, Idle: true, Counts: counts}},
		"has": {applied: fault.Applied{Counts: counts}}, "has-idle": {applied: fault.Applied{Idle: true, Counts: counts}},
		"silent": {err: errors.New("no answer")},
	}
	// Each story begins with the node's first answer, or with its joining. "tasks" puts an end's task on the node, and
	// "last" ends the fault with the next answer.
	for story, wantGap := range map[string]bool{
		"new has last has": false, "new silent has": false, "new new-idle": true, "new-idle new": true, "new has-idle new-idle": false,
		"new silent 5s silent": true, "new last silent": true, "new-idle 5s silent last silent": false, "new-idle tasks 5s silent": true,
		"joins new-idle": false, "joins new": true, "joins silent tasks new-idle": false, "joins tasks silent": true, "joins 30s silent": true,
	} {
		synctest.Test(t, func(t *testing.T) {
			l := &faultLease{began: time.Now()}
			var gap error
			hasTasks, isLast := false, false
			for i, step := range strings.Fields(story) {
				pause, _ := time.ParseDuration(step)
				time.Sleep(pause)
				hasTasks, isLast = hasTasks || step == "tasks", isLast || step == "last"
				if node, ok := answers[step]; ok {
					before := l.leaseState
					l.node = node
					if applied, _ := l.put(t.Context(), nil); i > 0 {
						gap = cmp.Or(gap, l.gapSince(before, applied.New, isLast, func() bool { return hasTasks }))
					}
				}
			}
			if (gap != nil) != wantGap {
				t.Errorf("%s: gap %v, want one: %v", story, gap, wantGap)
			}
		})
	}
}
