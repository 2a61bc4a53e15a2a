package shim

import (
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/container"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
)

// An entrySource belongs to a mount that shows one entry of a directory. The directory is
// mounted where the task can see it, and the target becomes a symbolic link to the
// entry.
type entrySource struct {
	mountPoint string // path at which to mount the directory; empty: the task can see it already
	link       int    // detached, like the directory
}

// visibleMountPoint returns a path at which a directory inside of a private one can be mounted:
// the outermost private directory, which the task sees empty. Call it before cover.
func visibleMountPoint(t *protocol.Task, source string) (mountPoint string) {
	source = resolved(source)
	for _, dir := range t.Private {
		shorter := mountPoint == "" || len(resolved(dir)) < len(resolved(mountPoint))
		if below(source, resolved(dir)) && shorter {
			mountPoint = dir
		}
	}
	return mountPoint
}

// stageEntry creates the link of mount i if the mount shows one entry.
func (ts *targets) stageEntry(i int, m *protocol.Mount) (err error) {
	e := ts.sources[i].entry
	if e == nil {
		return nil
	}
	source := m.Source
	if e.mountPoint != "" {
		source = e.mountPoint
	}
	e.link, err = container.OpenLink(filepath.Join(source, m.Entry), filepath.Join(staging, fmt.Sprintf("link%d", i)))
	return err
}

func (s *mountSource) bindEntry(target string) error {
	if s.entry.mountPoint != "" {
		if err := unix.MoveMount(s.fd, "", unix.AT_FDCWD, s.entry.mountPoint, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
			return fmt.Errorf("show %s: %w", s.entry.mountPoint, err)
		}
	}
	return container.MountLink(s.entry.link, target)
}

// hasEntryTarget reports whether m shows one entry, and its target exists. That may be a dangling link, which is covered.
func hasEntryTarget(m *protocol.Mount) bool {
	_, err := os.Lstat(m.Target)
	return m.Entry != "" && err == nil && container.CheckTarget(m.Target) == nil
}
