package container

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

// maxCovered limits the entries of a directory that coverDirectory mounts one by one.
const maxCovered = 1024

// coverDirectory adds an empty file to a directory in which none can be created, such as the
// machine's /run, and opens it as a place. It covers the directory with a read-only tmpfs
// that has the file and a mount of each present entry. dir is the open directory at path.
func coverDirectory(dir int, path, file string) (int, error) {
	entries, err := listDirectory(dir)
	if err != nil {
		return -1, err
	}
	if len(entries) > maxCovered {
		return -1, fmt.Errorf("%s is not writable and has more than %d entries: choose a target in another directory", path, maxCovered)
	}
	if err := mountTmpfs(dir, unix.MS_NOSUID|unix.MS_NODEV, "mode=0755"); err != nil {
		return -1, err
	}
	cover, err := openTarget(path, true)
	if err != nil {
		return -1, err
	}
	defer unix.Close(cover) //nolint:errcheck // only a place
	for _, name := range entries {
		if err := mountAgain(dir, cover, name); err != nil {
			return -1, fmt.Errorf("mount %s in %s: %w", name, path, err)
		}
	}
	target, err := openOrMake(cover, file, false, new(0))
	if err != nil {
		return -1, err
	}
	if err := makeReadOnly(cover, path, 0); err != nil {
		return -1, errors.Join(err, unix.Close(target))
	}
	return target, nil
}

// listDirectory returns the names in a directory that is open as a place.
func listDirectory(dir int) ([]string, error) {
	fd, err := openPath(dir, ".", unix.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	f := os.NewFile(uintptr(fd), ".")
	defer f.Close()
	return f.Readdirnames(0)
}

// mountAgain mounts an entry of the directory from, with the mounts below it, under the same
// name in the directory to. It does not follow a symbolic link.
func mountAgain(from, to int, name string) error {
	source, err := unix.OpenTree(from, name, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_RECURSIVE|unix.AT_SYMLINK_NOFOLLOW|unix.AT_NO_AUTOMOUNT)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // removed meanwhile
	}
	if err != nil {
		return os.NewSyscallError("open_tree", err)
	}
	defer unix.Close(source) //nolint:errcheck // only a place
	isDir, err := isDirectory(source)
	if err != nil {
		return err
	}
	target, err := openOrMake(to, name, isDir, new(0))
	if err != nil {
		return err
	}
	defer unix.Close(target) //nolint:errcheck // only a place
	return mountOn(target, source)
}
