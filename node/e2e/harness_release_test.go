package e2e

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// The releases that brought a feature. RELEASES in the Makefile lists all of them.
const (
	firstRelease   = "5a7e056"
	secondRelease  = "a5526c0"  // images and containers
	thirdRelease   = "69bd0b2"  // nodes behind NAT
	fourthRelease  = "3d3029a"  // guests
	fifthRelease   = "eb41d1d"  // rules, sealing by default, backups of other nodes
	sixthRelease   = "2993e20d" // faults, allowed hosts, IPv6 for tasks
	seventhRelease = "e057da1c" // builds, multicast, fixed addresses
	eighthRelease  = "2223e8f5" // containers' routes and users
	ninthRelease   = "c510f8b8" // sidecars' forwards and checks
)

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

// newestRelease returns the program of the newest release.
func newestRelease(t *testing.T) string {
	t.Helper()
	releases := releasesSince(t, firstRelease)
	return earlierProgram(t, releases[len(releases)-1])
}

// fromCopy runs a test of an upgrade with a copy of the program under test as the earlier one. That needs no git
// history, and shows that the next version can take over from this one.
func fromCopy(t *testing.T, test func(t *testing.T, program string)) {
	t.Run("copy", func(t *testing.T) { test(t, earlierProgram(t, "copy")) })
}

// fromEarlier is fromReleases for the oldest release and all later ones.
func fromEarlier(t *testing.T, oldest string, test func(t *testing.T, program string)) {
	fromReleases(t, releasesSince(t, oldest), test)
}

// fromReleases runs a test with the program of each release, the oldest first. All but the last are left to `make soak`.
func fromReleases(t *testing.T, releases []string, test func(t *testing.T, program string)) {
	for i, release := range releases {
		t.Run(release, func(t *testing.T) {
			if i < len(releases)-1 {
				tier.Soak(t)
			}
			tier.CI(t)
			test(t, earlierProgram(t, release))
		})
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
