package container

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// entriesDir, in ownDir, has the directories of mounts that show one entry.
const entriesDir = ".entries"

// attachEntry mounts the directory in entriesDir, and makes the target a symbolic link to
// its entry. If the target is a symbolic link, it is covered, not followed.
func (m *Mount) attachEntry(source int) error {
	mountPoint := filepath.Join(ownDir(), entriesDir, strings.ReplaceAll(strings.Trim(m.Target, "/"), "/", "-"))
	if err := makeTarget(mountPoint, true); err != nil {
		return err
	}
	if err := unix.MoveMount(source, "", unix.AT_FDCWD, mountPoint, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
		return err
	}
	if m.ReadOnly { // or the container could replace the entry for all others
		if err := makeReadOnly(source, mountPoint, 0); err != nil {
			return err
		}
	}
	link, err := OpenLink(filepath.Join(mountPoint, m.Entry), mountPoint+".link")
	if err != nil {
		return err
	}
	defer unix.Close(link) //nolint:errcheck // nothing was written
	above, err := openTarget(filepath.Dir(m.Target), true)
	if err != nil {
		return err
	}
	defer unix.Close(above) //nolint:errcheck // only a place
	name := filepath.Base(m.Target)
	target, err := openPath(above, name, unix.O_PATH|unix.O_NOFOLLOW, 0)
	if errors.Is(err, fs.ErrNotExist) {
		links := 0
		target, err = openOrMake(above, name, false, &links)
		if errors.Is(err, unix.EACCES) || errors.Is(err, unix.EROFS) {
			target, err = coverDirectory(above, filepath.Dir(m.Target), name)
		}
	}
	if err != nil {
		return err
	}
	defer unix.Close(target) //nolint:errcheck // only a place
	return mountOn(target, link)
}

// OpenLink creates a symbolic link to the path to, and returns a detached mount of the
// link.
func OpenLink(to, link string) (fd int, err error) {
	if err := os.Symlink(to, link); err != nil {
		return -1, err
	}
	fd, err = unix.OpenTree(unix.AT_FDCWD, link, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_SYMLINK_NOFOLLOW)
	if err != nil {
		return -1, &fs.PathError{Op: "open_tree", Path: link, Err: err}
	}
	return fd, nil
}

// MountLink mounts the link from OpenLink on a file. If that is a symbolic link, it is
// covered, not followed.
func MountLink(link int, target string) error {
	if err := unix.MoveMount(link, "", unix.AT_FDCWD, target, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
		return &fs.PathError{Op: "move_mount", Path: target, Err: err}
	}
	return nil
}
