//go:build linux

package docker

import (
	"bytes"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/rollout"
)

// Without a terminal, a line is printed at each change.
func TestProgressWithoutTerminal(t *testing.T) {
	slot := func(text string) []rollout.Slot { return []rollout.Slot{{Current: &swarm.Task{Slot: 7}, Text: text}} }
	failed := []*swarm.Task{{Slot: 7, Status: swarm.TaskStatus{Err: "task: non-zero exit (1)"}}}
	const failure = `failed: task 7: non-zero exit (1): "ovnd service logs x" shows its output` + "\n"
	for quiet, want := range map[bool][2]string{true: {"", failure}, false: {`overall progress: 0 out of 1 tasks
1/1: preparing?[2J
` + failure + `overall progress: 1 out of 1 tasks
1/1: running
verify: Waiting 5 seconds to verify that tasks are stable...
verify: Service x converged
`}} {
		var out, errs bytes.Buffer
		p := newProgress(&cli.CLI{Out: &out, Err: &errs}, "x", quiet)
		for _, s := range []rollout.Status{
			{Slots: slot("preparing\x1b[2J")},
			{Slots: slot("preparing\x1b[2J"), Failures: failed},
			{Slots: slot("running"), Up: 1, Verifying: 5 * time.Second, Failures: failed},
			{Slots: slot("running"), Up: 1, Verifying: time.Second},
			{Slots: slot("running"), Up: 1, Phase: rollout.Ready},
		} {
			s.Wanted = 1
			if err := p.display(slices.Values(p.messages(s, ""))); err != nil {
				t.Fatal(err)
			}
		}
		if got := [2]string{out.String(), errs.String()}; got != want {
			t.Errorf("quiet %v: output:\n%s\nwant:\n%s", quiet, got, want)
		}
	}
}

// A line that is wider than the terminal would be printed again and again.
func TestProgressFitsTerminal(t *testing.T) {
	for _, width := range []int{20, 80, 200} {
		p := progress{width: width}
		line := "3/4: " + p.fit("3/4", strings.Repeat("no such image ", 20)) + " "
		if n := utf8.RuneCountInString(line); n >= width || !strings.HasSuffix(line, "… ") {
			t.Errorf("%d columns of %d: %s", n, width, line)
		}
		if got := p.fit("3/4", "short"); got != "short" {
			t.Errorf("a short text is %q", got)
		}
	}
}
