package docker

import (
	"bytes"
	"fmt"
	"io"
	"regexp"
	"strings"
	"sync"

	"github.com/moby/moby/api/types/swarm"
)

// A progressWriter prints the progress of a service if there is no terminal. Docker's
// commands write the state of every task five times a second ("1/5: preparing"); a
// progressWriter passes on only lines that changed. It also prints why tasks fail,
// which Docker's lines do not show: the next attempt replaces a failed task at once.
type progressWriter struct {
	w io.Writer

	mu       sync.Mutex
	partial  []byte            // a line without its end
	last     map[string]string // state by the part of a line before ": "
	failures map[string]bool   // errors that were printed
}

func newProgressWriter(w io.Writer) *progressWriter {
	return &progressWriter{w: w, last: make(map[string]string), failures: make(map[string]bool)}
}

// countdown is the only part that changes in the progress line while a service is being
// verified.
var countdown = regexp.MustCompile(`Waiting \d+ seconds`)

func (p *progressWriter) Write(b []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.partial = append(p.partial, b...)
	for {
		i := bytes.IndexByte(p.partial, '\n')
		if i < 0 {
			return len(b), nil
		}
		line := string(p.partial[:i+1])
		p.partial = p.partial[i+1:]
		if !p.isNewLocked(line) {
			continue
		}
		if _, err := io.WriteString(p.w, line); err != nil {
			return 0, err
		}
	}
}

// isNewLocked reports whether a line differs from the last one with the same prefix.
func (p *progressWriter) isNewLocked(line string) bool {
	what, state, found := strings.Cut(strings.TrimSpace(line), ": ")
	if !found {
		return !strings.HasSuffix(what, ":") // a task that nothing is known of yet
	}
	state = countdown.ReplaceAllString(strings.TrimSpace(state), "Waiting")
	if p.last[what] == state {
		return false
	}
	p.last[what] = state
	return true
}

// tellFailures prints the errors of failed tasks, each once, with the first task that has
// it. logs returns the command that shows the output of a service's tasks.
func (p *progressWriter) tellFailures(tasks []swarm.Task, logs func(service string) string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, t := range tasks {
		reason := failure(t)
		if reason == "" || p.failures[t.Status.Err] {
			continue
		}
		p.failures[t.Status.Err] = true
		if strings.Contains(reason, "non-zero exit") {
			reason += fmt.Sprintf(": %q shows its output", logs(t.ServiceID))
		}
		_, _ = fmt.Fprintf(p.w, "failed: %s\n", reason) // the next line fails, too
	}
}

// failure returns which task failed and why, or "" if it did not fail.
func failure(t swarm.Task) string {
	failed := t.Status.State == swarm.TaskStateFailed || t.Status.State == swarm.TaskStateRejected
	if !failed || t.Status.Err == "" {
		return ""
	}
	why := strings.TrimPrefix(t.Status.Err, "task: ")
	if t.Slot == 0 {
		return fmt.Sprintf("the task on node %s: %s", t.NodeID, why)
	}
	return fmt.Sprintf("task %d: %s", t.Slot, why)
}

// showActivities shows what tasks wait for, such as "downloading: 40 of 140 MB", in place of an
// error: Docker's tables and progress bars leave out the status message.
func showActivities(tasks []swarm.Task) {
	for i, t := range tasks {
		if s := t.Status; s.State == swarm.TaskStatePreparing && s.Err == "" && s.Message != string(s.State) {
			tasks[i].Status.Err = s.Message
		}
	}
}

// showFailures adds the error of the previous attempt to tasks that are starting: on a
// terminal, Docker's progress bars show errors nowhere else.
func showFailures(tasks []swarm.Task) {
	last := make(map[int]swarm.Task)
	for _, t := range tasks {
		if failure(t) != "" && t.Slot != 0 && t.CreatedAt.After(last[t.Slot].CreatedAt) {
			last[t.Slot] = t
		}
	}
	for i, t := range tasks {
		if failed, ok := last[t.Slot]; ok && t.Status.Err == "" && t.Status.State != swarm.TaskStateRunning && t.CreatedAt.After(failed.CreatedAt) {
			tasks[i].Status.Err = "trying again after: " + failed.Status.Err
		}
	}
}

// fitErrors shortens the errors of tasks so that Docker's progress lines fit a terminal. Docker
// moves the cursor up by one row for each line, so a wrapped line would be printed again and
// again.
func fitErrors(tasks []swarm.Task, width int) {
	for i := range tasks {
		prefix := len("1000/1000:  ")
		if tasks[i].Slot == 0 {
			prefix = len(tasks[i].NodeID + ":  ")
		}
		text := []rune(tasks[i].Status.Err)
		if room := max(width-1-prefix, 1); len(text) > room {
			tasks[i].Status.Err = string(text[:room-1]) + "…"
		}
	}
}
