package main

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// maxFlaky is the number of flaky tests that a run may have.
const maxFlaky = 2

// inexcusable matches the signs of a fault that is certain, however rarely it shows. They may be indented, or follow a
// node's name: tests copy them from the logs of their processes.
var inexcusable = regexp.MustCompile(`DATA RACE|\bpanic: .*|fatal error: .*|Test killed.*`)

// A verdict is the outcome of all test commands.
type verdict struct {
	failed, flaky []string        // a line for each test
	logs          strings.Builder // the first logs of the flaky tests
}

func judge(commands []command) *verdict {
	v := new(verdict)
	for _, c := range commands {
		judged := make(map[test]bool)
		for i, a := range c {
			if a.result == "pass" || a.result == "skip" || judged[a.test] {
				continue
			}
			judged[a.test] = a.name != "" // a package's program runs again for each of its failed tests
			v.add(a, c[i+1:])
		}
	}
	if len(v.flaky) > maxFlaky {
		v.failed = append(v.failed, fmt.Sprintf("%d flaky tests, of at most %d", len(v.flaky), maxFlaky))
	}
	return v
}

// add judges an attempt that has not passed.
func (v *verdict) add(a *attempt, later command) {
	again := slices.IndexFunc(later, func(b *attempt) bool { return b.test == a.test })
	sign := inexcusable.FindString(a.log.String())
	switch {
	case sign != "":
		v.failed = append(v.failed, fmt.Sprintf("%s: %.100s", a.test, sign))
	case a.name == "" && a.blamed:
	case a.name == "":
		// A second attempt runs no test, and so would not show a leak that TestMain has found.
		v.failed = append(v.failed, fmt.Sprintf("%s: the package has failed outside its tests", a.test))
	case a.result == "":
		v.failed = append(v.failed, fmt.Sprintf("%s: it has not ended", a.test))
	case again < 0 || later[again].result != "pass":
		v.failed = append(v.failed, a.test.String())
	default:
		v.flaky = append(v.flaky, a.test.String())
		fmt.Fprintf(&v.logs, "\nThe first log of %s, which then passed alone:\n%s", a.test, &a.log)
	}
}

// summary returns the last lines of a run.
func (v *verdict) summary() string {
	var b strings.Builder
	for _, line := range v.failed {
		fmt.Fprintln(&b, "FAILED:", line)
	}
	for _, line := range v.flaky {
		fmt.Fprintln(&b, "FLAKY:", line)
	}
	return b.String()
}

func (v *verdict) err() error {
	if len(v.failed) > 0 {
		return fmt.Errorf("the run has failed: %s", strings.Join(v.failed, "; "))
	}
	return nil
}
