package e2e

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A pageStep is a block of shell commands in a page of the manual.
type pageStep struct {
	section  string   // the last heading of the second level above it
	machines []string // from a first line such as "# on n1 and n2, as root"; empty if there is none
	root     bool
	commands string
	sample   string // the text block that follows at once, if there is one
}

var (
	stepBlock    = regexp.MustCompile("(?s)```sh\n(.*?)```\n(?:\n```text\n(.*?)```)?")
	stepComment  = regexp.MustCompile(`^# on (?:the )?([\w ]+)(, as root)?\n`)
	benchCommand = regexp.MustCompile(`(?m)^ovnd bench .*`)
	joinToken    = regexp.MustCompile(`(SWMTKN|OVNDINV)-1-[\w-]+`)
	// What differs between two runs: an omission, an ID, a task's slot, a duration, a number or address
	// of several digits, and the width of a column.
	varying = regexp.MustCompile(`…|\b[a-z0-9]{25}\b|\b[a-z0-9]{12}\b|\.\d\b|[\d.]+[µm]s|\d[\d.:]*\d| +`)
)

// pageSteps returns the steps of a page, in order.
func pageSteps(t *testing.T, path string) (steps []pageStep) {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for section := range strings.SplitSeq(string(text), "\n## ") {
		heading, _, _ := strings.Cut(section, "\n")
		for _, block := range stepBlock.FindAllStringSubmatch(section, -1) {
			step := pageStep{section: heading, commands: block[1], sample: block[2]}
			if on := stepComment.FindStringSubmatch(step.commands); on != nil {
				step.machines, step.root = strings.Split(on[1], " and "), on[2] != ""
			}
			steps = append(steps, step)
		}
	}
	if len(steps) == 0 {
		t.Fatalf("%s has no commands", path)
	}
	return steps
}

// matchSample checks that each line of a sample has a line of its own in the output, in any order.
func matchSample(sample, output string) error {
	lines := strings.Split(output, "\n")
	for want := range strings.Lines(sample) {
		if want = strings.TrimSpace(want); want == "" || want == "…" {
			continue
		}
		i := slices.IndexFunc(lines, samplePattern(want).MatchString)
		if i < 0 {
			return fmt.Errorf("the output lacks the line %q:\n%s", want, output)
		}
		lines = slices.Delete(lines, i, i+1)
	}
	return nil
}

// samplePattern returns the pattern of the lines that one line of a sample stands for.
func samplePattern(line string) *regexp.Regexp {
	fixed := varying.Split(line, -1)
	var pattern strings.Builder
	for i, part := range varying.FindAllString(line, -1) {
		pattern.WriteString(regexp.QuoteMeta(fixed[i]))
		switch {
		case part == "…":
			pattern.WriteString(`.*`)
		case part[0] == ' ':
			pattern.WriteString(`\s+`)
		case part[0] != '.' && strings.Trim(part, "0123456789.:") == "": // 0 means that something has not happened
			pattern.WriteString(`(?:[1-9]|\d[\d.:]*\d)`)
		default:
			pattern.WriteString(`\S+`)
		}
	}
	return regexp.MustCompile(`^\s*` + pattern.String() + regexp.QuoteMeta(fixed[len(fixed)-1]) + `\s*$`)
}

// A reader types the commands of pages into the terminals of some machines, and compares their output with the samples.
type reader struct {
	t         *testing.T
	machines  []*node // the first one runs the steps that name none
	terminals map[string]*terminal
	token     string // the last one that a command has printed, which later steps have in $TOKEN
}

func newReader(t *testing.T, machines ...*node) *reader {
	return &reader{t: t, machines: machines, terminals: make(map[string]*terminal)}
}

// follow runs the steps of a page. With -v it logs their output, from which the samples are taken.
func (r *reader) follow(steps []pageStep) {
	r.t.Helper()
	for _, step := range steps {
		if step.machines == nil {
			step.machines = []string{r.machines[0].name}
		}
		if benchCommand.MatchString(step.commands) {
			step.sample = "" // figures, and the sentences about them, depend on the machine
		}
		if !tier.Soaking() { // or it would take the CPUs of all other tests for long
			step.commands = benchCommand.ReplaceAllString(step.commands, "$0 --rounds 1 --time 100ms")
		}
		for _, name := range step.machines {
			term := r.terminal(name, step.root)
			term.must("TOKEN=" + r.token)
			output := term.runStep(step)
			r.t.Logf("%s$ %s%s", name, step.commands, output)
			if token := joinToken.FindString(output); token != "" {
				r.token = token
			}
		}
	}
}

// terminal returns the terminal of a machine's user or root, and opens it on first use.
func (r *reader) terminal(name string, root bool) *terminal {
	r.t.Helper()
	key := fmt.Sprint(name, root)
	if r.terminals[key] == nil {
		i := slices.IndexFunc(r.machines, func(n *node) bool { return n.name == name })
		if i < 0 {
			r.t.Fatalf("the page names the machine %q, which the test lacks", name)
		}
		r.terminals[key] = openTerminal(r.machines[i], root)
	}
	return r.terminals[key]
}

// A terminal is one bash, which keeps its variables and background jobs between steps.
type terminal struct {
	machine *node
	input   io.Writer
	screen  string   // the file with the output of the last run, and of the jobs that it started
	results *os.File // a line for each run: 0, or the status of the last command that failed
}

// terminalProfile replaces git and go: the program exists already, and the demo has its own tests.
// At its end the shell stops its jobs, and the nodes that a failed page has left.
const terminalProfile = `git() { :; }; go() { :; }
set -E; trap 'failure=$?' ERR
trap 'kill $(jobs -p); [ $UID = 0 ] && [ -z "$OVND_LAB_ROOT" ] || for dir in ~/n1 ~/n2 ~/laptop ~/sidecar ""; do OVND_STATE_DIR=$dir ovnd down; done' EXIT
`

func openTerminal(n *node, root bool) *terminal {
	t := n.t
	t.Helper()
	cmd := exec.Command("bash")
	cmd.Dir = n.home()
	cmd.Env = append([]string{"HOME=" + n.home(), "PATH=" + os.Getenv("PATH")}, n.env...)
	if !root {
		ordinaryUser(cmd)
	}
	input, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	results, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	cmd.Stdout = w
	if err := n.startNamed(cmd); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		input.Close()
		defer time.AfterFunc(patience, func() { _ = cmd.Process.Kill() }).Stop()
		_ = cmd.Wait() // its status is that of the last `ovnd down`
		results.Close()
	})
	fmt.Fprintf(input, "PATH=%s:$PATH:/usr/sbin\n%s", filepath.Dir(ovndPath), terminalProfile)
	return &terminal{machine: n, input: input, results: results}
}

// startNamed starts a command on the node's machine, with the node's name as its host name.
func (n *node) startNamed(cmd *exec.Cmd) error {
	started := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread ends with its namespace
		err := unix.Unshare(unix.CLONE_NEWUTS)
		if err == nil {
			err = unix.Sethostname([]byte(n.name))
		}
		if err == nil {
			err = n.host.Do(cmd.Start)
		}
		started <- err
	}()
	return <-started
}

// run types commands, and returns their output. It fails if any of them does.
func (term *terminal) run(commands string) (string, error) {
	out, err := os.CreateTemp(term.machine.home(), ".output-") // with a pipe, it would wait for the nodes
	if err != nil {
		return "", err
	}
	out.Close()
	term.screen = out.Name()
	fmt.Fprintf(term.input, "failure=0; {\n:\n%s\n} </dev/null >>%s 2>&1; echo $failure\n", commands, term.screen)
	if err := term.results.SetReadDeadline(time.Now().Add(2 * patience)); err != nil {
		return "", err
	}
	status, err := bufio.NewReader(term.results).ReadString('\n')
	output := term.output()
	if err != nil {
		term.machine.t.Fatalf("%s\ndoes not end: %v\n%s", commands, err, output)
	}
	if status != "0\n" {
		err = fmt.Errorf("%s\nfailed with status %s%s", commands, status, output)
	}
	return output, err
}

func (term *terminal) output() string {
	text, _ := os.ReadFile(term.screen) // without it the comparison fails
	return string(text)
}

func (term *terminal) must(commands string) string {
	term.machine.t.Helper()
	output, err := term.run(commands)
	if err != nil {
		term.machine.t.Fatalf("%s: %v", term.machine.name, err)
	}
	return output
}

// runStep runs a step, and returns its output. A test types faster than a person, so it repeats
// the last command of a step until the output agrees with the sample, or waits for it if it is a background job.
func (term *terminal) runStep(step pageStep) (output string) {
	term.machine.t.Helper()
	if step.sample == "" {
		return term.must(step.commands)
	}
	lines := strings.Split(strings.TrimSpace(step.commands), "\n")
	last := len(lines) - 1
	for last > 0 && strings.HasSuffix(lines[last-1], `\`) {
		last--
	}
	before, check := term.must(strings.Join(lines[:last], "\n")), strings.Join(lines[last:], "\n")
	attempt := func() (string, error) { return term.run(check) }
	if strings.HasSuffix(check, "&") {
		term.must(check)
		attempt = func() (string, error) { return term.output(), nil }
	}
	eventually.NoError(term.machine.t, check+" prints the page's sample", func() error {
		after, err := attempt()
		showsFailure := strings.Contains(step.sample, "\nfail ") // of `ovnd check`, which then exits with 1
		if output = before + after; err != nil && !showsFailure {
			return err
		}
		return matchSample(step.sample, output)
	})
	return output
}
