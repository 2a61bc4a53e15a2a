package bench

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ovnd/ovnd/internal/lab"
)

// A Line is a named link between a client and a server, such as a mobile network. Up is the
// direction from the client.
type Line struct {
	Name string
	lab.Impairment
}

// DefaultQueue is the length of a line's queue, unless it has another one.
const DefaultQueue = 50 * time.Millisecond

const (
	mbit = 1e6                  // bits per second
	late = 3 * time.Millisecond // extra delay of a line's reordered packets
)

// lines are the lines that have names.
var lines = []Line{
	{"fibre", lab.Impairment{Down: 300 * mbit, Up: 300 * mbit, Queue: DefaultQueue, Delay: 10 * time.Millisecond, Late: late}},
	{"ocean", lab.Impairment{Down: 100 * mbit, Up: 100 * mbit, Queue: DefaultQueue, Delay: 50 * time.Millisecond, Late: late}},
	{"wifi", lab.Impairment{Down: 50 * mbit, Up: 50 * mbit, Queue: DefaultQueue, Delay: 20 * time.Millisecond, Loss: 0.002, Late: late}},
	{"train", lab.Impairment{Down: 20 * mbit, Up: 10 * mbit, Queue: DefaultQueue, Delay: 30 * time.Millisecond, Loss: 0.02, Late: late}},
	{"mobile", lab.Impairment{Down: 50 * mbit, Up: 15 * mbit, Queue: 200 * time.Millisecond, Delay: 25 * time.Millisecond, Reorder: 0.01, Late: late}},
}

// AllLines stands for all lines in [FindLines].
const AllLines = "all"

// Defaults of a run on lines.
var (
	DefaultLineSubjects  = []string{OvndAES, OvndGuest, OvndForward, Ovnet}
	DefaultLineBaselines = []string{Veth}
	DefaultLineTests     = []string{TestUpload, TestDownload}
)

// LineNames returns the names that [FindLines] accepts.
func LineNames() (names []string) {
	for _, l := range lines {
		names = append(names, l.Name)
	}
	return append(names, AllLines)
}

// FindLines returns the lines with these names.
func FindLines(names []string) (found []Line, err error) {
	for _, name := range names {
		i := slices.IndexFunc(lines, func(l Line) bool { return l.Name == name })
		switch {
		case name == AllLines:
			found = append(found, lines...)
		case i < 0:
			return nil, fmt.Errorf("--line: unknown %q: choose from %s", name, strings.Join(LineNames(), ", "))
		default:
			found = append(found, lines[i])
		}
	}
	return unique(found), nil
}

// lines returns the lines of a run. Without named ones it has one without a name, which may be perfect.
func (c *PathConfig) lines() []Line {
	if len(c.Lines) > 0 {
		return c.Lines
	}
	return []Line{{Impairment: c.Impairment}}
}

// describeLines returns the properties of a run's lines, for the report.
func (c *PathConfig) describeLines() string {
	var parts []string
	for _, l := range c.lines() {
		switch {
		case l.Name != "":
			parts = append(parts, l.Name+": "+l.String())
		case l.impaired():
			parts = append(parts, l.String())
		}
	}
	return strings.Join(parts, "; ")
}

func (c *PathConfig) checkLines() error {
	switch {
	case len(c.Lines) > 0 && c.Impairment != lab.Impairment{}:
		return errors.New("both Lines and Impairment are set: change the properties of each line instead")
	case len(c.Lines) > 0 && c.Link == LinkVeth:
		return errors.New("--line needs --link wire or nat")
	case c.Impairment != lab.Impairment{} && c.Link == LinkVeth:
		return errors.New("--rate, --loss, --delay and --reorder need --link wire or nat")
	case c.Parallel < 0 || c.Parallel > maxParallel:
		return fmt.Errorf("--parallel %d: must be 1 to %d", c.Parallel, maxParallel)
	}
	for _, l := range c.lines() {
		if err := l.check(); err != nil {
			return err
		}
	}
	return nil
}

func (l Line) impaired() bool { return l.Impairment != lab.Impairment{} }

func (l Line) check() error {
	validRate := func(r float64) bool { return r == 0 || r >= 0.1*mbit && r <= 1000*mbit }
	badQueue := l.Queue < time.Millisecond || l.Queue > 2*time.Second
	switch {
	case !(l.Loss >= 0 && l.Loss < 1):
		return fmt.Errorf("--loss %g: must be at least 0 %% and less than 100 %%", 100*l.Loss)
	case !(l.Reorder >= 0 && l.Reorder <= 1):
		return fmt.Errorf("--reorder %g: must be 0 %% to 100 %%", 100*l.Reorder)
	case l.Delay < 0 || l.Delay > time.Second:
		return fmt.Errorf("--delay %v: must be 0 to 1s", l.Delay)
	case l.Reorder > 0 && l.Delay == 0 && l.Late == 0:
		return errors.New("--reorder: needs --delay, since packets overtake others that are delayed")
	case !validRate(l.Down) || !validRate(l.Up):
		return fmt.Errorf("--rate %g/%g: must be 0.1 to 1000 Mbit/s", l.Down/mbit, l.Up/mbit)
	case l.Down+l.Up == 0 && l.Queue != 0:
		return errors.New("--queue: needs --rate or --line, since only a limited rate makes packets wait")
	case l.Down+l.Up > 0 && badQueue:
		return fmt.Errorf("--queue %v: must be 1ms to 2s", l.Queue)
	}
	return nil
}

// reliable returns the line without loss and reordering.
func (l Line) reliable() lab.Impairment {
	l.Loss, l.Reorder = 0, 0
	return l.Impairment
}
