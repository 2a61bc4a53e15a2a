package statedir

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
)

const (
	// lockInterval is the time between two attempts to get the lock.
	lockInterval = 20 * time.Millisecond
	// lockAttempts outlast a call of Running in another process, which holds the lock for a moment.
	lockAttempts = 10
)

func (p Paths) lockPath() string { return LockFile.In(p.StateDir) }

// A Lock keeps a second daemon out of a state directory. The system releases it when the process ends.
type Lock struct {
	file  *os.File
	paths Paths
}

// Lock creates the directories and locks them. If another process has the lock, the error wraps
// errRunning. The caller calls Sign next, and Close in the end.
func (p Paths) Lock(errRunning error) (*Lock, error) {
	if err := p.Prepare(); err != nil {
		return nil, err
	}
	f, err := p.openLock()
	if err != nil {
		return nil, err
	}
	locked, err := tryLock(f, true)
	for i := 1; i < lockAttempts && !locked && err == nil; i++ {
		time.Sleep(lockInterval)
		locked, err = tryLock(f, true)
	}
	if locked {
		return &Lock{file: f, paths: p}, nil
	}
	release(f)
	if err != nil {
		return nil, fmt.Errorf("state directory %s: cannot be locked: %w", p.StateDir, err)
	}
	pid, _ := p.readLock()
	return nil, fmt.Errorf(`%w in state directory %s (pid %d): stop it with "ovnd down", or choose another directory with --state-dir`, errRunning, p.StateDir, pid)
}

// openLock opens or creates the lock file.
func (p Paths) openLock() (*os.File, error) {
	f, err := os.OpenFile(p.lockPath(), os.O_RDWR|os.O_CREATE, 0o600)
	if errors.Is(err, syscall.EROFS) {
		return nil, fmt.Errorf("state directory %s: %w: check its file system and mount it for writing, or choose another with --state-dir", p.StateDir, err)
	}
	if err != nil {
		return nil, fmt.Errorf("state directory %s: %w: choose another with --state-dir", p.StateDir, err)
	}
	return f, nil
}

// Sign writes the process ID and the directory of the sockets into the lock file, and records the directory's
// [Version]. It needs disk space.
func (l *Lock) Sign() error {
	if err := l.file.Truncate(0); err != nil {
		return err
	}
	if _, err := fmt.Fprintf(l.file, "%d\n%s\n", os.Getpid(), l.paths.RuntimeDir); err != nil {
		return err
	}
	raiseVersion(l.paths.StateDir)
	return nil
}

// Close empties the lock file and unlocks it.
func (l *Lock) Close() {
	_ = l.file.Truncate(0) // then it looks as after a crash
	l.paths.unlinkAPISocket()
	release(l.file)
}

// readLock returns what Sign wrote, or zero values. After a crash the file names the last node, so that
// the next one uses the same directory for its sockets, where the sandboxes expect them.
func (p Paths) readLock() (pid int, runtimeDir string) {
	data, _ := os.ReadFile(p.lockPath()) // none: no daemon has run here
	first, rest, _ := strings.Cut(string(data), "\n")
	pid, _ = strconv.Atoi(first)
	if dir, isWhole := strings.CutSuffix(rest, "\n"); isWhole { // a part of the path may be a directory of the user
		runtimeDir = dir
	}
	return pid, runtimeDir
}

// Running reports whether a daemon has locked the state directory. pid is 0 if it is unknown.
func (p Paths) Running() (pid int, ok bool) {
	f, err := os.Open(p.lockPath())
	if err != nil {
		return 0, false
	}
	defer release(f)
	if locked, err := tryLock(f, false); locked || err != nil {
		return 0, false
	}
	pid, _ = p.readLock()
	return pid, true
}

// WasKilled reports whether the last daemon has ended without closing its lock.
func (p Paths) WasKilled() bool {
	pid, _ := p.readLock()
	_, running := p.Running()
	return pid != 0 && !running
}

// LostRuntimeDir returns the directory of a running daemon's sockets if it no longer exists, and "" otherwise.
func (p Paths) LostRuntimeDir() string {
	_, dir := p.readLock()
	if _, running := p.Running(); !running {
		return ""
	}
	if _, err := os.Stat(dir); !os.IsNotExist(err) {
		return ""
	}
	return dir
}

// WaitStopped returns when no daemon runs in the state directory, or with the error of ctx.
func (p Paths) WaitStopped(ctx context.Context) error {
	for {
		if _, running := p.Running(); !running {
			return nil
		}
		if !backoff.Sleep(ctx, lockInterval) {
			return ctx.Err()
		}
	}
}
