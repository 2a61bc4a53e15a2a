package e2e

import (
	"bytes"
	"os"
	"path/filepath"

	"github.com/ovnd/ovnd/internal/lab"
)

// racing reports whether the programs under test have the race detector.
func racing() bool { return os.Getenv("OVND_RACE") != "" }

// raceBuildEnv returns the go command's environment for building a program under test. Only these
// programs use cgo: for others it would compile all that imports net once more.
func raceBuildEnv() []string {
	if !racing() {
		return nil
	}
	return []string{"CGO_ENABLED=1", "GOFLAGS=" + os.Getenv("GOFLAGS") + " -race"}
}

// raceLog is the path to which the race detector appends the ID of each process that has a race.
func (n *node) raceLog() string { return filepath.Join(filepath.Dir(n.stateDir), "race") }

// raceEnv makes the node, its commands and their children report races to files, since no test
// reads the standard error of all of them. By default each would also sleep a second at its end.
func (n *node) raceEnv() []string {
	if !racing() {
		return nil
	}
	return []string{"GORACE=log_path=" + n.raceLog() + " exitcode=0 atexit_sleep_ms=0"}
}

// checkRaces fails the test for each race that a process of the node's user has reported.
func (n *node) checkRaces() {
	logs, _ := filepath.Glob(n.raceLog() + ".*") // the pattern is valid
	for _, log := range logs {
		text, err := os.ReadFile(log)
		if err != nil {
			n.t.Error(err)
		}
		for report := range bytes.SplitSeq(text, []byte("==================\n")) {
			if bytes.Contains(report, []byte("DATA RACE")) && !lab.IsKnownRace(report) {
				n.t.Errorf("%s, %s: %s", n.name, filepath.Base(log), report)
			}
		}
	}
}
