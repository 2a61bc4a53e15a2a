package statedir

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
)

// Holder returns a pidfd of the daemon, even if its sockets are gone. The caller closes it. The
// error wraps [os.ErrNotExist] if none runs.
func (p Paths) Holder() (pidfd, pid int, err error) {
	errNone := fmt.Errorf("no node runs in state directory %s: %w", p.StateDir, os.ErrNotExist)
	pid, _ = p.Running()
	pidfd, err = unix.PidfdOpen(pid, 0) // fails for 0
	if err != nil {
		return -1, 0, errNone
	}
	// Check after opening the process: before, another process could have got its PID.
	if !hasOpen(pid, p.lockPath()) {
		return -1, 0, errors.Join(errNone, unix.Close(pidfd))
	}
	return pidfd, pid, nil
}

// hasOpen reports whether a process has the file at path open.
func hasOpen(pid int, path string) bool {
	open, _ := filepath.Glob(filepath.Join("/proc", strconv.Itoa(pid), "fd", "*"))
	return slices.ContainsFunc(open, func(fd string) bool { return inode.SameFile(fd, path) })
}
