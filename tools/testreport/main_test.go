package main

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// gotest runs tests of testdata/cases as CI does. "make test-tools" builds gotestsum.
func gotest(t *testing.T, tests string, env ...string) []command {
	t.Helper()
	events, timeout := t.TempDir(), "-timeout=1m"
	if tests == "Hangs" {
		timeout = "-timeout=100ms"
	}
	cmd := exec.Command("../../.ci/gotest", timeout, "-run", "^Test("+tests+")$", "./testdata/cases")
	cmd.Env = append(append(os.Environ(), "OVND_CI_EVENTS="+events, "ATTEMPTS="+t.TempDir()), env...)
	out, runErr := cmd.CombinedOutput()
	commands, err := readAll(events)
	if err != nil || len(slices.Concat(commands...)) == 0 {
		t.Fatalf("no events: %v, %v\n%s", err, runErr, out)
	}
	return commands
}

func TestVerdicts(t *testing.T) {
	for _, c := range []struct {
		tests, env string
		passes     bool
		summary    []string
	}{
		{"Passes|Lacking", "", true, nil},
		{"Passes|Flaky1|Flaky2", "", true, []string{"FLAKY: TestFlaky1", "FLAKY: TestFlaky2"}},
		{"Flaky.", "", false, []string{"FAILED: 3 flaky tests", "FLAKY: TestFlaky1", "FLAKY: TestFlaky2", "FLAKY: TestFlaky3"}},
		{"Fails|Flaky1", "", false, []string{"FAILED: TestFails", "FLAKY: TestFlaky1"}},
		{"NodeRace", "", false, []string{"FAILED: TestNodeRace: DATA RACE"}},
		{"NodeEnds", "", false, []string{"FAILED: TestNodeEnds: panic: nil map"}},
		{"Panics", "", false, []string{"FAILED: TestPanics: panic: once"}},
		{"Hangs", "", false, []string{"FAILED: TestHangs: panic: test timed out"}},
		{"Passes", "LEAK=1", false, []string{"the package has failed outside its tests"}},
	} {
		t.Run(c.tests+c.env, func(t *testing.T) {
			t.Parallel()
			v := judge(gotest(t, c.tests, strings.Fields(c.env)...))
			summary := strings.ReplaceAll(v.summary(), "tools/testreport/testdata/cases ", "")
			if passes := v.err() == nil; passes != c.passes || strings.Count(summary, "FLAKY") != strings.Count(strings.Join(c.summary, ""), "FLAKY") {
				t.Errorf("the run passes: %t, with\n%s", passes, summary)
			}
			for _, line := range c.summary {
				if !strings.Contains(summary, line) {
					t.Errorf("the summary lacks %q:\n%s", line, summary)
				}
			}
			if strings.Contains(summary, "TestFlaky1") && !strings.Contains(v.logs.String(), "too early") {
				t.Errorf("the first log is missing:\n%s", &v.logs)
			}
		})
	}
}

func TestSkips(t *testing.T) {
	commands := gotest(t, "Passes|Of.*|Lacking|Partly")
	want := []string{"-run=^(TestLacking|TestOfCI|TestPartly)$", "github.com/ovnd/ovnd/tools/testreport/testdata/cases"}
	if got := skippedArgs(commands); !slices.Equal(got, want) {
		t.Errorf("the arguments for the skipped tests are %q, want %q", got, want)
	}
	var table strings.Builder
	printTiers(&table, commands)
	const report = `Skipped everywhere, because "no dig on this machine": tools/testreport/testdata/cases TestLacking ` +
		"tier tests run quick 3 2 ci 1 0 full 1 0 soak 0 0"
	if got := strings.Join(strings.Fields(table.String()), " "); got != report {
		t.Errorf("the report is\n%s\nwant\n%s", got, report)
	}
}
