package container_test

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/sandbox/container"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// Random calls have the same results with emulated IDs as with real ones. testdata/probe/random.go lists the exceptions.
func TestEmulationLikeRealIDs(t *testing.T) {
	tier.CI(t)
	if os.Getenv(idsEnv) == "" { // the other user cannot compile
		dir := t.TempDir()
		copyFile(t, filepath.Join(probeLayer(t, runtime.GOARCH), "usr/bin/probe"), filepath.Join(dir, "ovnd-probe-"+runtime.GOARCH))
		t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	}
	withSubordinateIDs(t, func(t *testing.T, ids *container.IDs) {
		emulated := stepOf(probeLayer(t, runtime.GOARCH), "")
		kernel := emulated
		kernel.IDs = ids
		for seed := range 6 {
			// The test's user could not remove files of the other IDs.
			script := fmt.Sprintf("probe random %d; rm -r /work", seed)
			got, want := strings.Split(runTask(t, emulated, false, script), "\n"), strings.Split(runTask(t, kernel, false, script), "\n")
			if len(got) != len(want) || len(want) < 1500 {
				t.Fatalf("seed %d: %d lines, and with real IDs %d", seed, len(got), len(want))
			}
			for i := range want {
				if got[i] != want[i] {
					t.Errorf("seed %d, call %d:\n%s\nwant as the last line:\n%s", seed, i, strings.Join(got[max(0, i-5):i+1], "\n"), want[i])
					break
				}
			}
		}
	})
}

// A shell's tests of files do not fail when a background job ends.
func TestShellWithBackgroundJobs(t *testing.T) {
	const script = `i=0; while [ $((i+=1)) -le 600 ]; do : & for _ in 1 2 3 4 5; do [ -f /etc/passwd ] || echo missed; done; done; wait; echo done`
	step := stepOf(rootOf(t, "sh"), "")
	wantOutput(t, step, script, "done\n")
	before519(t)
	wantOutput(t, step, script, "done\n")
}
