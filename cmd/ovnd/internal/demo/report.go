package demo

import (
	"context"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"time"
	"unicode/utf8"
)

// Report contains the steps and results of a demo. `ovnd demo --json` prints it.
type Report struct {
	// OK is set if every check passed and no step was interrupted.
	OK bool `json:"OK"`
	// Passed and Failed count checks, Skipped counts steps.
	Passed  int `json:"Passed"`
	Failed  int `json:"Failed"`
	Skipped int `json:"Skipped"`
	// Seconds is the duration of the demo.
	Seconds float64 `json:"Seconds"`
	// Program is the image of the services.
	Program  string `json:"Program"`
	StateDir string `json:"StateDir"`
	Nodes    []Node `json:"Nodes"`
	Steps    []Step `json:"Steps"`
}

// Node is one of the demo's nodes.
type Node struct {
	Name     string     `json:"Name"`
	Address  netip.Addr `json:"Address"`
	StateDir string     `json:"StateDir"`
}

// Step is one step of the demo.
type Step struct {
	Title string `json:"Title"`
	// Commands are the commands of the step, each preceded by the name of its node.
	Commands []string `json:"Commands"`
	Checks   []Check  `json:"Checks"`
	// Skipped is the reason why the step was not run.
	Skipped string  `json:"Skipped,omitempty"`
	Seconds float64 `json:"Seconds"`
}

// Check is one expected result and the actual one.
type Check struct {
	Expected string `json:"Expected"`
	Seen     string `json:"Seen"`
	OK       bool   `json:"OK"`
}

func (s *Step) failed() bool {
	return slices.ContainsFunc(s.Checks, func(c Check) bool { return !c.OK })
}

// A step has a function run, which reports its checks to the stepRun. If run returns an
// error, that is a failed check. If a needed step fails, the later ones are skipped.
type step struct {
	title  string
	needed bool
	run    func(ctx context.Context, s *stepRun) error
}

// A runner runs steps in order, prints them and builds the report.
type runner struct {
	out         io.Writer
	width       int
	began       time.Time
	report      Report
	broken      string // the needed step that failed
	interrupted bool
}

const usualWidth, narrowest = 100, 60 // columns

func newRunner(out io.Writer, width int) *runner {
	if out == nil {
		out = io.Discard
	}
	if width == 0 {
		width = usualWidth
	}
	return &runner{out: out, width: max(width, narrowest), began: time.Now(), report: Report{Steps: []Step{}, Nodes: []Node{}}}
}

// A stepRun collects the checks of one step.
type stepRun struct {
	r    *runner
	step *Step
}

// do runs one step, unless the demo was interrupted or a needed step failed.
func (r *runner) do(ctx context.Context, s step) {
	r.report.Steps = append(r.report.Steps, Step{Title: s.title, Commands: []string{}, Checks: []Check{}})
	run := &stepRun{r: r, step: &r.report.Steps[len(r.report.Steps)-1]}
	fmt.Fprintf(r.out, "\n%2d  %s\n", len(r.report.Steps), s.title)
	switch {
	case ctx.Err() != nil:
		r.interrupted = true
		run.skip("interrupted")
		return
	case r.broken != "":
		run.skip(fmt.Sprintf("%q failed", r.broken))
		return
	}
	began := time.Now()
	stepCtx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	if err := s.run(stepCtx, run); err != nil {
		if ctx.Err() != nil {
			r.interrupted = true
			run.skip("interrupted")
			return
		}
		run.check("no error", err.Error(), false)
	}
	run.step.Seconds = seconds(time.Since(began))
	if s.needed && run.step.failed() {
		r.broken = s.title
	}
}

func seconds(d time.Duration) float64 { return float64(d.Milliseconds()) / 1000 }

// command records a command line that the step runs on a node.
func (s *stepRun) command(node, line string) { s.note(node + " $ ovnd " + line) }

func (s *stepRun) note(text string) {
	s.step.Commands = append(s.step.Commands, text)
	fmt.Fprintf(s.r.out, "    %s\n", text)
}

// check records an expected and an actual result.
func (s *stepRun) check(expected, seen string, ok bool) {
	s.step.Checks = append(s.step.Checks, Check{Expected: expected, Seen: seen, OK: ok})
	mark := "✘"
	if ok {
		mark = "✔"
		s.r.report.Passed++
	} else {
		s.r.report.Failed++
	}
	s.r.row(mark, expected, seen)
}

// equal is like check, for results that must equal the expected text.
func (s *stepRun) equal(expected, seen string) { s.check(expected, seen, expected == seen) }

// skip records why the step is not run.
func (s *stepRun) skip(reason string) {
	s.step.Skipped = reason
	s.r.report.Skipped++
	s.r.row("–", "skipped", reason)
}

// end counts the checks and prints the summary.
func (r *runner) end() Report {
	r.report.Seconds = seconds(time.Since(r.began))
	r.report.OK = r.report.Failed == 0 && r.report.Passed > 0 && !r.interrupted
	fmt.Fprintf(r.out, "\n%d checks passed, %d failed, %d steps skipped, in %.1f s\n", r.report.Passed, r.report.Failed, r.report.Skipped, r.report.Seconds)
	return r.report
}

func (r *runner) header(w *walk) {
	fmt.Fprintf(r.out, "Three nodes on this machine, services run %s, state in %s\n", image, w.swarm.Dir)
	r.row(" ", "EXPECTED", "SEEN")
}

// row prints two columns of wrapped text.
func (r *runner) row(mark, left, right string) {
	const margin = "    "
	column := (r.width - len(margin) - 5) / 2
	lefts, rights := wrap(left, column), wrap(right, column)
	for i := range max(len(lefts), len(rights)) {
		l, rt := at(lefts, i), at(rights, i)
		pad := strings.Repeat(" ", max(column-utf8.RuneCountInString(l), 0))
		fmt.Fprintln(r.out, strings.TrimRight(margin+mark+" "+l+pad+"   "+rt, " "))
		mark = " "
	}
}

func at(lines []string, i int) string {
	if i < len(lines) {
		return lines[i]
	}
	return ""
}

// wrap breaks text into lines of at most width runes, at spaces if there are any, and
// at line breaks of text.
func wrap(text string, width int) []string {
	var lines []string
	for line := range strings.SplitSeq(strings.TrimRight(text, "\n"), "\n") {
		runes := []rune(line)
		for len(runes) > width {
			cut := width
			for i := width; i > width/2; i-- {
				if runes[i] == ' ' {
					cut = i
					break
				}
			}
			lines = append(lines, strings.TrimRight(string(runes[:cut]), " "))
			runes = []rune(strings.TrimLeft(string(runes[cut:]), " "))
		}
		lines = append(lines, string(runes))
	}
	return lines
}
