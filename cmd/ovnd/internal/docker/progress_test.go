//go:build linux

package docker

import (
	"bytes"
	"io"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/moby/moby/api/types/swarm"
)

// Without a terminal, a line is printed at each change.
func TestProgressWithoutTerminal(t *testing.T) {
	var out bytes.Buffer
	p := newProgressWriter(&out)
	for range 50 {
		for _, part := range []string{"overall progress: ", "0 out of 2 tasks\n", "1/2:  \n", "2/2: preparing \n"} {
			if _, err := io.WriteString(p, part); err != nil {
				t.Fatal(err)
			}
		}
		p.tellFailures([]swarm.Task{
			{Slot: 1, Status: swarm.TaskStatus{State: swarm.TaskStateRejected, Err: "no such program: nginx"}},
			{Slot: 2, Status: swarm.TaskStatus{State: swarm.TaskStateRunning}},
			{NodeID: "n1", Status: swarm.TaskStatus{State: swarm.TaskStateFailed, Err: "exit 1"}},
			{Slot: 3, ServiceID: "x", Status: swarm.TaskStatus{State: swarm.TaskStateFailed, Err: "task: non-zero exit (1)"}},
		}, func(service string) string { return "ovnd service logs " + service })
	}
	_, _ = io.WriteString(p, "overall progress: 2 out of 2 tasks\nverify: Waiting 5 seconds to verify that tasks are stable...\nverify: Waiting 4 seconds to verify that tasks are stable...\nverify: Service x converged\n")
	const want = `overall progress: 0 out of 2 tasks
2/2: preparing 
failed: task 1: no such program: nginx
failed: the task on node n1: exit 1
failed: task 3: non-zero exit (1): "ovnd service logs x" shows its output
overall progress: 2 out of 2 tasks
verify: Waiting 5 seconds to verify that tasks are stable...
verify: Service x converged
`
	if out.String() != want {
		t.Errorf("output:\n%s\nwant:\n%s", &out, want)
	}
}

// On a terminal, the progress bar of the next attempt shows why the last one has
// failed.
func TestProgressOnTerminal(t *testing.T) {
	now := time.Now()
	task := func(slot int, after time.Duration, state swarm.TaskState, text string) swarm.Task {
		return swarm.Task{Slot: slot, CreatedAt: now.Add(after), Status: swarm.TaskStatus{State: state, Err: text}}
	}
	tasks := []swarm.Task{
		task(1, time.Second, swarm.TaskStatePending, ""), task(1, 0, swarm.TaskStateFailed, "exit 1"),
		task(2, time.Second, swarm.TaskStateRunning, ""), task(2, 0, swarm.TaskStateFailed, "exit 2"),
		task(3, 0, swarm.TaskStatePending, ""),
	}
	showFailures(tasks)
	if tasks[0].Status.Err != "trying again after: exit 1" || tasks[2].Status.Err != "" || tasks[4].Status.Err != "" {
		t.Errorf("%+v", tasks)
	}
}

// A line that is wider than the terminal would be printed again and again.
func TestProgressFitsTerminal(t *testing.T) {
	long := strings.Repeat("no such image ", 20)
	for _, width := range []int{20, 80, 200} {
		tasks := []swarm.Task{
			{Slot: 3, Status: swarm.TaskStatus{Err: long}}, {NodeID: strings.Repeat("n", 25), Status: swarm.TaskStatus{Err: long}}, {Slot: 1, Status: swarm.TaskStatus{Err: "short"}},
		}
		fitErrors(tasks, width)
		for i, id := range []string{"3/4", tasks[1].NodeID} {
			line := id + ": " + tasks[i].Status.Err + " "
			if n := utf8.RuneCountInString(line); n >= max(width, 30) || !strings.HasSuffix(line, "… ") {
				t.Errorf("%d columns of %d: %s", n, width, line)
			}
		}
		if tasks[2].Status.Err != "short" {
			t.Errorf("a short error is %q", tasks[2].Status.Err)
		}
	}
}
