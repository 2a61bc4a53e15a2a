package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/ovnd/ovnd/lab"
)

// The releases that brought a feature. RELEASES in the Makefile lists all of them.
const (
	firstRelease  = "5a7e056"
	secondRelease = "a5526c0"  // images and containers
	thirdRelease  = "69bd0b2"  // nodes behind NAT
	fourthRelease = "3d3029a"  // guests
	fifthRelease  = "eb41d1d"  // rules, sealing by default, backups of other nodes
	sixthRelease  = "2993e20d" // faults, allowed hosts, IPv6 for tasks
)

// releasesEnv names a directory with the programs of the releases, as ovnd-COMMIT.
const releasesEnv = "OVND_RELEASES"

// releaseTests matches the tests that `make compat` runs.
var releaseTests = regexp.MustCompile(`^Test\w*(Upgrade|Release)`)

// withReleases reports whether tests use the programs of the releases.
func withReleases() bool { return soaking() || os.Getenv(releasesEnv) != "" }

// needReleases skips a test that shows nothing with a copy of the program under test.
func needReleases(t *testing.T) {
	t.Helper()
	if !withReleases() {
		t.Skip("of make compat and make soak")
	}
}

// releasesSince returns the commit of a release, and those of all later ones.
func releasesSince(t *testing.T, oldest string) []string {
	t.Helper()
	makefile, err := os.ReadFile("../../Makefile")
	if err != nil {
		t.Fatal(err)
	}
	_, rest, _ := strings.Cut(string(makefile), "\nRELEASES :=")
	list, _, _ := strings.Cut(rest, "\n")
	releases := strings.Fields(list)
	i := slices.Index(releases, oldest)
	if i < 0 {
		t.Fatalf("RELEASES in the Makefile is %q, without %s", releases, oldest)
	}
	return releases[i:]
}

// fromEarlier runs a test with earlier programs: in the long form with each release since the
// oldest, with releasesEnv with the newest, and otherwise with a copy of the program under test.
func fromEarlier(t *testing.T, oldest string, test func(t *testing.T, program string)) {
	fromReleases(t, releasesSince(t, oldest), test)
}

// fromReleases is fromEarlier for some releases, the oldest first. `make release` has to build the last one.
func fromReleases(t *testing.T, releases []string, test func(t *testing.T, program string)) {
	lab.SkipShort(t)
	if !releaseTests.MatchString(t.Name()) {
		t.Fatalf("make compat would not run this test: its name has to match %s", releaseTests)
	}
	switch {
	case !withReleases() && os.Getenv("OVND_CI") != "":
		t.Skip("CI runs it with the newest release, in make compat")
	case !withReleases():
		releases = []string{"copy"}
	case !soaking():
		releases = releases[len(releases)-1:]
	}
	for _, release := range releases {
		t.Run(release, func(t *testing.T) { test(t, earlierProgram(t, release)) })
	}
}

// hasGuests reports whether the program of a release knows guests.
func hasGuests(t *testing.T, program string) bool {
	t.Helper()
	return slices.ContainsFunc(releasesSince(t, fourthRelease), func(release string) bool {
		return strings.HasSuffix(program, release)
	})
}

// makingProgram is held while earlierProgram makes a file that tests share.
var makingProgram sync.Mutex

// earlierProgram returns the program of a release, or for "copy" the one under test in
// another file.
func earlierProgram(t *testing.T, release string) string {
	t.Helper()
	if dir := os.Getenv(releasesEnv); dir != "" {
		program := filepath.Join(dir, "ovnd-"+release)
		if _, err := os.Stat(program); err != nil {
			t.Fatalf("%s lacks a release: %v", releasesEnv, err)
		}
		return program
	}
	makingProgram.Lock()
	defer makingProgram.Unlock()
	program := ovndPath + "-" + release // which is removed after the last test
	if _, err := os.Stat(program); err == nil {
		return program
	}
	// By another process: one that this one starts at the same time would keep the file
	// open for writing, and it could not be executed.
	cmd := exec.Command("cp", ovndPath, program)
	if release != "copy" {
		cmd = exec.Command("../../.ci/release", release, program)
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("make the program of %s: %v: %s\nThe lab has no network: run \"go mod download\" in that commit, or set %s", release, err, out, releasesEnv)
	}
	return program
}
