package config

import (
	"errors"
	"fmt"

	"github.com/ovnd/ovnd/internal/disk/reserve"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// ErrRunning reports that another process runs the node of this state directory.
var ErrRunning = errors.New("a node is already running")

// lockDirs creates the node's directories, locks them, and records this machine there.
func lockDirs(p Paths) (*statedir.Lock, error) {
	reserve.ReleaseInodes(p.StateDir)
	lock, err := statedir.Paths(p).Lock(ErrRunning)
	if other := p.OtherMachine(); other != "" && errors.Is(err, ErrRunning) {
		return nil, fmt.Errorf("%w on another machine, %s, with the same state directory %s: give this machine a directory of its own with --state-dir", ErrRunning, other, p.StateDir)
	}
	if err != nil {
		return nil, err
	}
	reserve.Release(p.StateDir) // the disk may be full
	if err := errors.Join(lock.Sign(), saveMachine(p)); err != nil {
		lock.Close()
		return nil, fmt.Errorf("state directory %s: %w", p.StateDir, err)
	}
	return lock, nil
}
