package e2e

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
)

// releases returns the commits of all releases, the oldest first.
func releases(t *testing.T) []string {
	t.Helper()
	makefile, err := os.ReadFile("../../Makefile")
	if err != nil {
		t.Fatal(err)
	}
	_, rest, found := strings.Cut(string(makefile), "\nRELEASES :=")
	if !found {
		t.Fatal("the Makefile lacks RELEASES")
	}
	list, _, _ := strings.Cut(rest, "\n")
	return strings.Fields(list)
}

// newestRelease returns the program of the previous release. A running swarm can upgrade from it, and go back to it.
func newestRelease(t *testing.T) string {
	t.Helper()
	all := releases(t)
	return earlierProgram(t, all[len(all)-1])
}

// upgradeStepwise takes a node of any release to the program under test: first to 0.12, which upgrades all older
// ones, and then to each later release. Its tasks keep the init processes of the release that has started them.
func (n *node) upgradeStepwise() {
	n.t.Helper()
	all := releases(n.t)
	for _, release := range all[slices.Index(all, "a5cecb77"):] {
		n.replaceBy(earlierProgram(n.t, release))
	}
	n.upgrade()
}

// makingProgram is held while earlierProgram makes a file that tests share.
var makingProgram sync.Mutex

// earlierProgram returns the program of a commit, or for "copy" the one under test in another file. An upgrade from
// the copy needs no git history, and shows that the next version can take over from this one.
func earlierProgram(t *testing.T, release string) string {
	t.Helper()
	makingProgram.Lock()
	defer makingProgram.Unlock()
	program := ovndPath + "-" + release // which is removed after the last test
	if _, err := os.Stat(program); err == nil {
		return program
	}
	source := ovndPath
	if release != "copy" {
		var stderr strings.Builder
		build := exec.Command("../../.ci/release", release)
		build.Stderr = &stderr
		out, err := build.Output()
		if err != nil {
			t.Fatalf("build the release %s: %v: %s\nThe lab has no network: first run .ci/release %[1]s", release, err, &stderr)
		}
		source = strings.TrimSpace(string(out))
	}
	// By another process: one that this one starts at the same time would keep the file
	// open for writing, and it could not be executed.
	if out, err := exec.Command("cp", source, program).CombinedOutput(); err != nil {
		t.Fatalf("copy %s: %v: %s", source, err, out)
	}
	return program
}
