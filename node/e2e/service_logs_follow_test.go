package e2e

import (
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// This file has a service that writes numbered lines, and the checks of its logs.

// counterMain writes the task's ID and a number at each interval: odd numbers to stdout, and even ones to stderr.
func counterMain(interval string) {
	pause, err := time.ParseDuration(interval)
	if err != nil {
		fatal(err)
	}
	for n := 1; ; n++ {
		fmt.Fprintln([]*os.File{os.Stderr, os.Stdout}[n%2], "count", os.Getenv("TASK"), n)
		time.Sleep(pause)
	}
}

// counterArgs returns the command that creates a service of counterMain.
func (n *node) counterArgs(name string, interval time.Duration, options ...string) []string {
	return slices.Concat([]string{
		"service", "create", "-d", "--name", name, "--restart-delay", brief, "--env", agentEnv + "=1", "--env", "TASK={{.Task.ID}}",
	}, options, []string{testProgram(n.t), "count", interval.String()})
}

var countPattern = regexp.MustCompile(`count (\w+) (\d+)\n$`)

// counts has the numbers in a log of counterMain, by task ID.
type counts map[string][]int

func parseCounts(log string) (counts, error) {
	c := make(counts)
	for line := range strings.Lines(log) {
		if found := countPattern.FindStringSubmatch(line); found != nil {
			n, _ := strconv.Atoi(found[2]) // they are digits
			c[found[1]] = append(c[found[1]], n)
		} else if strings.HasSuffix(line, "\n") && !strings.Contains(line, "Still waiting") { // for a paused manager
			return nil, fmt.Errorf("the log has the line %q", line)
		}
	}
	return c, nil
}

// checkOrder returns an error if stdout or stderr of a task lacks or repeats a line. If whole, each has to begin with the first.
func (c counts) checkOrder(whole bool) error {
	for task, numbers := range c {
		var last [2]int
		for _, n := range numbers {
			if was := last[n%2]; was > 0 && n != was+2 || was == 0 && whole && n > 2 {
				return fmt.Errorf("task %s: line %d follows line %d", task, n, was)
			}
			last[n%2] = n
		}
	}
	return nil
}

// newestCounts returns the last lines of a service's tasks. It is an error if a task that should run has none.
func (n *node) newestCounts(service string) (counts, error) {
	tasks, err := n.try("service", "ps", "-q", "--no-trunc", "--filter", "desired-state=running", service)
	if err != nil {
		return nil, err
	}
	r := n.run("service", "logs", "--raw", "--tail", "2", service)
	newest, err := parseCounts(r.stdout + r.stderr)
	if err != nil || r.code != 0 {
		return nil, fmt.Errorf("service logs on %s: exit %d: %w", n.name, r.code, err)
	}
	for task := range strings.FieldsSeq(tasks) {
		if len(newest[task]) != 2 {
			return nil, fmt.Errorf("service logs on %s shows the lines %v of task %s", n.name, newest[task], task)
		}
	}
	return newest, nil
}

// A logFollower is a `service logs --follow` of a service of counterMain.
type logFollower struct {
	*sandbox
	whole bool   // it has asked for all lines
	only  string // the ID of a task; empty: all
}

func (n *node) followLogs(target string, options ...string) *logFollower {
	n.t.Helper()
	args := slices.Concat([]string{"service", "logs", "--follow", "--raw"}, options, []string{target})
	return &logFollower{sandbox: n.attend(n.command(n.t.Context(), args...)), whole: len(options) == 0}
}

// counts returns the follower's lines. It ends the test if the follower has ended, or has lost or repeated a line.
func (f *logFollower) counts() counts {
	t := f.node.t
	t.Helper()
	hasEnded := f.ended()
	got, err := parseCounts(f.out.String())
	if err == nil {
		err = got.checkOrder(f.whole)
	}
	if err != nil || hasEnded {
		t.Fatalf("service logs --follow on %s: has ended: %v; %v", f.node.name, hasEnded, err)
	}
	return got
}

// has returns an error unless the follower has shown the newest of some lines of each task.
func (f *logFollower) has(want counts) error {
	f.node.t.Helper()
	got := f.counts()
	for _, task := range slices.Sorted(maps.Keys(want)) {
		if newest := slices.Max(want[task]); (f.only == "" || f.only == task) && !slices.Contains(got[task], newest) {
			return fmt.Errorf("service logs --follow on %s lacks line %d of task %s, of which it has %d", f.node.name, newest, task, len(got[task]))
		}
	}
	return nil
}

// expectEnd waits until the follower has failed with a message.
func (f *logFollower) expectEnd(message string) {
	t := f.node.t
	t.Helper()
	eventually.True(t, "service logs --follow on "+f.node.name+" has ended", f.ended)
	if out, err := f.out.String(), f.process.Wait(); err == nil || !strings.Contains(out, message) {
		t.Errorf("service logs --follow on %s ends with %v after %q, want %q", f.node.name, err, out[max(0, len(out)-200):], message)
	}
}
