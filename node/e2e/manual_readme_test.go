package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// followReadme runs steps of README on a new machine, and then stops the nodes.
func followReadme(t *testing.T, steps ...pageStep) *reader {
	t.Helper()
	lab.Program(t, "curl")
	n := machinesInLAN("laptop")(t)[0]
	if err := os.CopyFS(filepath.Join(n.home(), "ovnd", "examples"), os.DirFS("../../examples")); err != nil { // the clone
		t.Fatal(err)
	}
	r := newReader(t, n)
	term := r.terminal(n.name, false)
	for _, step := range steps {
		if strings.Contains(step.commands, "ovnd compose") {
			// The lab has no registry.
			term.must(fmt.Sprintf("ovnd up && ovnd image load -i %s && ovnd image load -i %s && ovnd down",
				exampleImages(t, "redis-server redis-cli"), buildBase(t, "busybox:latest")))
		}
		r.follow([]pageStep{step})
	}
	term.must("ovnd --state-dir ~/sidecar down; ovnd down")
	return r
}

// TestReadmeCommands follows README and the quickstart like a new user. The quickstart leaves no files.
func TestReadmeCommands(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	r := followReadme(t, pageSteps(t, "../../README.md")...)
	const listFiles = `find ~ -name '.output-*' -o -print | sort`
	term := r.terminal("laptop", false)
	before := term.must(listFiles)
	tour, _ := quickstartSteps(t)
	r.follow(tour)
	for file := range strings.Lines(term.must(listFiles)) {
		if !strings.Contains(before, file) {
			t.Errorf("the quickstart has left %s", file)
		}
	}
}

// TestReadmeExamplesAlone runs each example of README right after the clone.
func TestReadmeExamplesAlone(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	steps := pageSteps(t, "../../README.md")
	for _, step := range steps[1:] {
		t.Run(step.section, func(t *testing.T) { followReadme(t, steps[0], step) })
	}
}

// TestReadmeExamplesBackwards runs the examples of README in the opposite order, and stops the node after each.
func TestReadmeExamplesBackwards(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	steps := pageSteps(t, "../../README.md")
	backwards := []pageStep{steps[0]} // the clone
	for _, step := range slices.Backward(steps[1:]) {
		step.commands = "ovnd down\n" + step.commands
		backwards = append(backwards, step)
	}
	followReadme(t, backwards...)
}

// TestReadmeDemo compares README's first sample with the output of the demo.
func TestReadmeDemo(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	readme, err := os.ReadFile("../../README.md")
	if err != nil {
		t.Fatal(err)
	}
	_, sample, _ := strings.Cut(string(readme), "```text\n")
	sample, _, _ = strings.Cut(sample, "```")
	if !strings.Contains(sample, "checks passed") {
		t.Fatalf("README's first sample lacks the demo's last line:\n%s", sample)
	}
	output := openTerminal(machinesInLAN("laptop")(t)[0], false).must("ovnd demo")
	if err := matchSample(sample, output); err != nil {
		t.Error(err)
	}
}
