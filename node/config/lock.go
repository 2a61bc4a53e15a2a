package config

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/reserve"
)

// ErrRunning reports that another process runs the node of this state directory.
var ErrRunning = errors.New("a node is already running")

// lockFile in the state directory is locked while a node runs there.
const lockFile = "lock"

// A stateLock keeps a second node out of a node's directories.
type stateLock struct {
	Paths
	lock *os.File
}

// lockDirs creates the node's directories and locks them. The kernel releases the
// lock when the process ends.
func lockDirs(p Paths) (*stateLock, error) {
	if err := p.Prepare(); err != nil {
		return nil, err
	}
	lock, err := os.OpenFile(filepath.Join(p.StateDir, lockFile), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("state directory %s: %w: choose another with --state-dir", p.StateDir, err)
	}
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		_ = lock.Close() // only read from
		if errors.Is(err, unix.EWOULDBLOCK) {
			return nil, runningError(p)
		}
		return nil, fmt.Errorf("state directory %s: cannot be locked: %w", p.StateDir, err)
	}
	f := &stateLock{Paths: p, lock: lock}
	reserve.Release(p.StateDir) // the disk may be full
	if err := errors.Join(lock.Truncate(0), f.sign(), saveMachine(p)); err != nil {
		f.close()
		return nil, fmt.Errorf("state directory %s: %w", p.StateDir, err)
	}
	return f, nil
}

// runningError returns an error that names the node which has locked the directories.
func runningError(p Paths) error {
	if other := p.OtherMachine(); other != "" {
		return fmt.Errorf("%w on another machine, %s, with the same state directory %s: give this machine a directory of its own with --state-dir", ErrRunning, other, p.StateDir)
	}
	pid, _ := lockHolder(p.StateDir)
	return fmt.Errorf("%w in state directory %s (pid %s): stop it with \"ovnd down\", or choose another directory with --state-dir", ErrRunning, p.StateDir, pid)
}

// sign writes the process ID and the directory of the sockets into the lock file.
func (f *stateLock) sign() error {
	_, err := fmt.Fprintf(f.lock, "%d\n%s\n", os.Getpid(), f.RuntimeDir)
	return err
}

// lockHolder reads the lock file of a state directory. It is empty after a node has
// stopped. After a crash it names the last node, so that the next one uses the
// same directory for its sockets, where the sandboxes expect them.
func lockHolder(stateDir string) (pid, runtimeDir string) {
	data, _ := os.ReadFile(filepath.Join(stateDir, lockFile)) // none: no node has run here
	pid, rest, _ := strings.Cut(string(data), "\n")
	return pid, strings.TrimSpace(rest)
}

// Holder returns a pidfd of the process that runs the node of these directories, even
// if its sockets are gone. The caller closes it. The error wraps [os.ErrNotExist]
// if no node runs.
func (p Paths) Holder() (pidfd int, err error) {
	text, _ := lockHolder(p.StateDir)
	pid, err := strconv.Atoi(text)
	if err != nil || pid <= 0 {
		return -1, fmt.Errorf("no node runs in state directory %s: %w", p.StateDir, os.ErrNotExist)
	}
	if pidfd, err = unix.PidfdOpen(pid, 0); err != nil {
		return -1, fmt.Errorf("process %d, the node of state directory %s: %w", pid, p.StateDir, os.ErrNotExist)
	}
	// Check the lock after opening the process: before, another process could have got
	// its PID.
	if !holdsLock(pid, filepath.Join(p.StateDir, lockFile)) {
		return -1, errors.Join(fmt.Errorf("no node runs in state directory %s: %w", p.StateDir, os.ErrNotExist), unix.Close(pidfd))
	}
	return pidfd, nil
}

// holdsLock reports whether the file at path is locked and the process has it
// open.
func holdsLock(pid int, path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer func() { _ = f.Close() }()
	if err := unix.Flock(int(f.Fd()), unix.LOCK_SH|unix.LOCK_NB); !errors.Is(err, unix.EWOULDBLOCK) {
		return false
	}
	want, err := f.Stat()
	if err != nil {
		return false
	}
	open, _ := filepath.Glob(filepath.Join("/proc", strconv.Itoa(pid), "fd", "*"))
	for _, fd := range open {
		if got, err := os.Stat(fd); err == nil && os.SameFile(got, want) {
			return true
		}
	}
	return false
}

func (f *stateLock) close() {
	_ = f.lock.Truncate(0)
	_ = f.lock.Close()
}
