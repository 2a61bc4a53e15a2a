//go:build linux

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestBuildOnFullDisk: a build that fills the disk says so, gives the space back, and leaves the cache whole.
func TestBuildOnFullDisk(t *testing.T) {
	tier.Full(t)
	test := func(t *testing.T, n *realNode) {
		n.load(newTestImages(t).base)
		dir := filepath.Join(n.disk, "context")
		noError(t, os.Mkdir(dir, 0o755))
		noError(t, os.WriteFile(filepath.Join(dir, "big"), nil, 0o644))
		noError(t, os.Truncate(filepath.Join(dir, "big"), 100<<20)) // a hole, which takes no space here
		build := func(step string) result {
			text := "FROM base:1\nRUN cat /proc/sys/kernel/random/uuid >/made\n" + step
			noError(t, os.WriteFile(filepath.Join(dir, "Dockerfile"), []byte(text), 0o644))
			return n.run(nil, "build", "-q", "--network", "none", dir)
		}
		free := func() uint64 {
			var disk unix.Statfs_t
			noError(t, unix.Statfs(n.disk, &disk))
			return disk.Bavail * uint64(disk.Bsize)
		}
		first := build("")
		before := free()
		for _, step := range []string{"COPY big /", "RUN cat /dev/zero >/big", "RUN cat /dev/zero >/big; true"} {
			if r := build(step); r.code == 0 || !strings.Contains(strings.ToLower(r.err), "no space left on device") {
				t.Errorf("%s: %+v", step, r)
			}
			// The kernel frees a removed file with the last mount of it, when the step's shim has ended.
			eventually.True(n.t, "the disk has space again after "+step, func() bool { return free() >= before/2 })
		}
		if again := build(""); first.code != 0 || again != first {
			t.Errorf("the first build gave %+v, and the same one now %+v", first, again)
		}
	}
	t.Parallel()
	t.Run("one_user", func(t *testing.T) { onSmallMachine(t, false, test) })
	t.Run("subordinate_IDs", func(t *testing.T) { onSmallMachine(t, true, test) })
}
