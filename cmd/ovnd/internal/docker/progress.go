package docker

import (
	"cmp"
	"fmt"
	"io"
	"iter"
	"strings"
	"time"

	"github.com/docker/cli/cli/command/formatter"
	"github.com/moby/moby/api/types/jsonstream"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client/pkg/jsonmessage"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/rollout"
	"github.com/ovnd/ovnd/internal/text/printable"
)

// maxSlotLines is the largest number of tasks that get a line each.
const maxSlotLines = 20

// A progress turns the statuses of one service into the lines that Docker's commands print, because scripts look for
// them. A terminal redraws a line in its place. Elsewhere a line is printed when it changes.
type progress struct {
	c        *cli.CLI
	id, name string
	quiet    bool
	out      io.Writer
	width    int // of the terminal; 0 without one

	last     map[string]string // text by the part of a line before ": "
	slots    map[int]int       // the lines of slots, from 1: their own numbers may have gaps
	failures map[string]bool   // errors that were printed
}

func newProgress(c *cli.CLI, id string, quiet bool) *progress {
	p := &progress{c: c, id: id, name: id, quiet: quiet, out: c.Out, last: make(map[string]string), slots: make(map[int]int), failures: make(map[string]bool)}
	if quiet {
		p.out = c.Err // the output is the service's ID alone
	} else if terminal := cli.TerminalFile(c.Out); terminal != nil {
		p.out, p.width = terminal, cli.TerminalWidth()
	}
	return p
}

// display prints messages until they end.
func (p *progress) display(messages iter.Seq[jsonstream.Message]) error {
	return jsonmessage.DisplayMessages(func(yield func(jsonstream.Message, error) bool) {
		messages(func(m jsonstream.Message) bool { return yield(m, nil) })
	}, p.out)
}

// messages returns what is new in a status. warning may be empty.
func (p *progress) messages(s rollout.Status, warning string) (list []jsonstream.Message) {
	if p.width == 0 { // on a terminal the slots' lines show them
		list = p.failureMessages(s)
	}
	if warning != "" && p.width == 0 {
		p.c.Warn([]string{warning})
	} else if warning != "" { // the next redraw would overwrite a line that the display does not know of
		list = append(list, jsonstream.Message{Status: "WARNING: " + printable.Text(warning)})
		clear(p.last)
	}
	if p.quiet || s.Phase == rollout.Failed && len(s.Slots) == 0 {
		return list
	}
	for id, text := range p.lines(s) {
		if p.last[id] != text {
			p.last[id] = text
			list = append(list, jsonstream.Message{ID: id, Status: p.fit(id, text), Progress: &jsonstream.Progress{}})
		}
	}
	if s.IsJob && s.Phase == rollout.Ready {
		list = append(list, jsonstream.Message{Status: "job complete"})
	}
	return list
}

// lines returns the parts of each line before and after ": ".
func (p *progress) lines(s rollout.Status) iter.Seq2[string, string] {
	return func(yield func(id, text string) bool) {
		goesOn := yield(overall(s))
		for _, slot := range s.Slots {
			if len(s.Slots) <= min(s.Wanted, maxSlotLines) { // there are more at the beginning of a scale-down
				goesOn = goesOn && yield(p.slotID(slot.Current, s), cmp.Or(slot.Text, string(slot.Current.Status.State)))
			}
		}
		if text := p.verification(s); goesOn && text != "" {
			yield("verify", text)
		}
	}
}

func overall(s rollout.Status) (id, text string) {
	switch {
	case s.IsJob:
		return "job progress", fmt.Sprintf("%d out of %d complete", s.Up, s.Wanted)
	case s.IsRollingBack:
		return "overall progress", fmt.Sprintf("rolling back update: %d out of %d tasks", s.Up, s.Wanted)
	}
	return "overall progress", fmt.Sprintf("%d out of %d tasks", s.Up, s.Wanted)
}

func (p *progress) slotID(t *swarm.Task, s rollout.Status) string {
	if s.IsGlobal {
		return formatter.TruncateID(t.NodeID)
	}
	p.slots[t.Slot] = cmp.Or(p.slots[t.Slot], len(p.slots)+1)
	return fmt.Sprintf("%d/%d", p.slots[t.Slot], s.Wanted)
}

// verification returns the text of the line "verify", or "" for no change.
func (p *progress) verification(s rollout.Status) string {
	last := p.last["verify"]
	switch {
	case s.IsJob:
	case s.Phase == rollout.Ready:
		return fmt.Sprintf("Service %s converged", p.id)
	case s.Verifying > 0 && (p.width > 0 || !strings.HasPrefix(last, "Waiting")): // only a terminal counts down
		return fmt.Sprintf("Waiting %d seconds to verify that tasks are stable...", (s.Verifying+time.Second-1)/time.Second)
	case s.Up < s.Wanted && last != "":
		return "Detected task failure"
	}
	return ""
}

// failureMessages returns the errors of failed tasks, each once, with the first task that has it.
func (p *progress) failureMessages(s rollout.Status) (list []jsonstream.Message) {
	for _, t := range s.Failures {
		if t.Status.Err == "" || p.failures[t.Status.Err] {
			continue
		}
		p.failures[t.Status.Err] = true
		text := fmt.Sprintf("task %d", t.Slot)
		if s.IsGlobal {
			text = "the task on node " + t.NodeID
		}
		text += ": " + strings.TrimPrefix(t.Status.Err, "task: ")
		if strings.Contains(text, "non-zero exit") {
			text += fmt.Sprintf(": %q shows its output", p.c.Program()+" service logs "+p.name)
		}
		list = append(list, jsonstream.Message{Status: "failed: " + printable.Text(text)})
	}
	return list
}

// fit makes a text printable, and shortens it to the terminal's width. The display moves the cursor up by one row for
// each line, so a wrapped line would be printed again and again.
func (p *progress) fit(id, text string) string {
	runes := []rune(printable.Text(text))
	if room := max(p.width-1-len(id+":  "), 1); p.width > 0 && len(runes) > room {
		return string(runes[:room-1]) + "…"
	}
	return string(runes)
}
