package container

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// IsOwnMount reports whether a line of mountinfo, proc_pid_mountinfo(5), describes a mount that
// only ovnd's containers have: their files in memory, or their layers.
func IsOwnMount(fsType, source, superOptions string) bool {
	ownTmpfs := fsType == "tmpfs" && source == mountSource
	return ownTmpfs ||
		fsType == "overlay" && strings.Contains(superOptions, ",upperdir=/proc/self/fd/") && strings.Contains(superOptions, ",userxattr")
}

// privateEntries returns, for each mount, the private directories in its source as relative
// paths. Call it while the machine's files are visible.
func (r *Root) privateEntries() [][]string {
	found := make([][]string, len(r.Mounts))
	for i, m := range r.Mounts {
		source, err := filepath.EvalSymlinks(m.Source)
		if m.Source == "" || err != nil {
			continue
		}
		for _, dir := range r.Private {
			dir, err := filepath.EvalSymlinks(dir)
			if err != nil {
				continue
			}
			if rel, err := filepath.Rel(source, dir); err == nil && rel != ".." && !strings.HasPrefix(rel, "../") {
				found[i] = append(found[i], rel)
			}
		}
	}
	return found
}

// hidePrivate covers the private directories that a mount shows.
func hidePrivate(mount int, private []string) error {
	for _, rel := range private {
		dir, err := openPath(mount, rel, unix.O_PATH|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
		if errors.Is(err, fs.ErrNotExist) {
			continue // below one that is covered
		}
		if err == nil {
			err = errors.Join(mountTmpfs(dir, defaultNoExec|unix.MS_RDONLY, "mode=0555,size=4k"), unix.Close(dir))
		}
		if err != nil {
			return fmt.Errorf("hide the node's files from the container: %w", err)
		}
	}
	return nil
}
