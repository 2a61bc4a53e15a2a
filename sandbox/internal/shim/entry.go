package shim

import (
	"fmt"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/sandbox/container"
	"github.com/ovnd/ovnd/sandbox/internal/protocol"
)

// An entrySource belongs to a mount that shows one entry of a folder. The folder is
// mounted where the task can see it, and the target becomes a symbolic link to the
// entry.
type entrySource struct {
	place string // path at which to mount the folder; empty: the task can see it already
	link  int    // detached, like the folder
}

// visiblePlace returns a path at which a folder inside of a private one can be mounted:
// the outermost private folder, which the task sees empty. Call it before cover.
func visiblePlace(t *protocol.Task, folder string) (place string) {
	folder = resolved(folder)
	for _, dir := range t.Private {
		if below(folder, resolved(dir)) && (place == "" || len(resolved(dir)) < len(resolved(place))) {
			place = dir
		}
	}
	return place
}

// stageEntry creates the link of mount i if the mount shows one entry.
func (ts *targets) stageEntry(i int, m *protocol.Mount) (err error) {
	e := ts.sources[i].entry
	if e == nil {
		return nil
	}
	folder := m.Source
	if e.place != "" {
		folder = e.place
	}
	e.link, err = container.OpenLink(filepath.Join(folder, m.Entry), filepath.Join(staging, fmt.Sprintf("link%d", i)))
	return err
}

func (s *mountSource) bindEntry(target string) error {
	if s.entry.place != "" {
		if err := unix.MoveMount(s.fd, "", unix.AT_FDCWD, s.entry.place, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
			return fmt.Errorf("show %s: %w", s.entry.place, err)
		}
	}
	return container.MountLink(s.entry.link, target)
}
