package daemon

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"
)

// ErrRunning reports that another process uses the state directory.
var ErrRunning = errors.New("ovnd is already running")

const (
	// lockInterval is the time between two attempts to get the lock.
	lockInterval = 20 * time.Millisecond
	// lockAttempts outlast a call of Running in another process, which holds the lock for a moment.
	lockAttempts = 10
)

func (p Paths) lockFile() string { return filepath.Join(p.StateDir, "lock") }

// lock locks the state directory, and writes this process's ID into the lock file. The system releases
// the lock when the process ends.
func (p Paths) lock() (unlock func(), err error) {
	f, err := os.OpenFile(p.lockFile(), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("state directory %s: %w: choose another with --state-dir", p.StateDir, err)
	}
	locked, err := tryLock(f, true)
	for i := 1; i < lockAttempts && !locked && err == nil; i++ {
		time.Sleep(lockInterval)
		locked, err = tryLock(f, true)
	}
	if locked {
		_, err = fmt.Fprintf(f, "%d\n", os.Getpid())
		err = errors.Join(err, truncateHere(f))
	}
	switch {
	case err != nil:
		err = fmt.Errorf("state directory %s: cannot be locked: %w", p.StateDir, err)
	case !locked:
		pid, _ := p.Running()
		err = fmt.Errorf(`%w in state directory %s (pid %d): stop it with "ovnd down", or choose another directory with --state-dir`, ErrRunning, p.StateDir, pid)
	default:
		return func() { release(f) }, nil
	}
	release(f)
	return nil, err
}

// truncateHere removes the rest of a longer text that the file had.
func truncateHere(f *os.File) error {
	end, err := f.Seek(0, io.SeekCurrent)
	if err != nil {
		return err
	}
	return f.Truncate(end)
}

// Running reports whether a daemon has locked the state directory. pid is 0 if it is unknown.
func (p Paths) Running() (pid int, ok bool) {
	f, err := os.Open(p.lockFile())
	if err != nil {
		return 0, false
	}
	defer release(f)
	if locked, err := tryLock(f, false); locked || err != nil {
		return 0, false
	}
	_, _ = fmt.Fscan(f, &pid) // the daemon may not have written it yet
	return pid, true
}

// WaitStopped returns when no daemon runs in the state directory, or with the error of ctx.
func (p Paths) WaitStopped(ctx context.Context) error {
	for {
		if _, running := p.Running(); !running {
			return nil
		}
		select {
		case <-time.After(lockInterval):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
