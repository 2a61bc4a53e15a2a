package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/tier"
	"github.com/ovnd/ovnd/lab"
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
			// The lab has no registry. Under the name docker, ovnd starts the same private node as Compose does.
			term.must(fmt.Sprintf("ln -s %s ~/docker; ~/docker load -i %s; ~/docker load -i %s; ovnd down",
				ovndPath, exampleImages(t, "redis-server redis-cli"), buildBase(t, "busybox:latest")))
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
