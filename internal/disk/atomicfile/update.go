package atomicfile

import (
	"errors"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/disk/stall"
)

const (
	// retryInterval is the time between two attempts to write a postponed file.
	retryInterval = time.Second
	// Forever is the patience of a writer whose client waits for an acknowledgement.
	Forever = time.Duration(math.MaxInt64)
)

// ErrPostponed is wrapped by an error of [Update] after which it goes on trying.
var ErrPostponed = errors.New("the node keeps trying to write the file")

var postponed = updates{byPath: make(map[string]*update)}

// updates has the latest content of each file that is not written yet.
type updates struct {
	mu     sync.Mutex
	byPath map[string]*update
}

// An update is one content of a file.
type update struct {
	path  string
	write func() error
	guard *stall.Guard // shared with the updates that it has replaced, which may still be writing
}

// Update calls write, which is [Write] or [WriteCache], for state that the process has in memory and goes on with.
// If that takes longer than patience, or fails for an existing file as on a full disk, Update keeps data and tries again
// each second: until it succeeds, the file is removed, or Update is called for it again.
func Update(path string, data []byte, write func(string, []byte) error, patience time.Duration) error {
	u := &update{path: path, write: func() error { return write(path, data) }, guard: new(stall.Guard)}
	postponed.add(u)
	return u.try(patience, false)
}

func (u *update) try(patience time.Duration, isRetry bool) error {
	err := u.guard.Do(patience, func() (err error) {
		wasRemoved := isRetry && !inode.Exists(u.path)
		if postponed.latest(u.path) == u && !wasRemoved {
			err = u.write()
		}
		// A retry could not tell a file that was never created from a removed one, which must not come back.
		if err == nil || !inode.Exists(u.path) {
			postponed.forget(u)
		}
		return err
	})
	// No retry follows if u was forgotten or replaced. But after a stall the file may still be written, by the
	// running call or by a later update, so the caller gets ErrPostponed.
	if err == nil || postponed.latest(u.path) != u && !errors.Is(err, stall.ErrStalled) {
		return err
	}
	time.AfterFunc(retryInterval, func() {
		if postponed.latest(u.path) == u {
			_ = u.try(stall.Patience, true) // the first error was reported
		}
	})
	return fmt.Errorf("%w; %w", err, ErrPostponed)
}

func (us *updates) add(u *update) {
	us.mu.Lock()
	defer us.mu.Unlock()
	if earlier := us.byPath[u.path]; earlier != nil {
		u.guard = earlier.guard
	}
	us.byPath[u.path] = u
}

func (us *updates) latest(path string) *update {
	us.mu.Lock()
	defer us.mu.Unlock()
	return us.byPath[path]
}

func (us *updates) forget(u *update) {
	us.mu.Lock()
	defer us.mu.Unlock()
	if us.byPath[u.path] == u {
		delete(us.byPath, u.path)
	}
}

// cancel returns when no update can bring a file back any more.
func (us *updates) cancel(path string) {
	if u := us.latest(path); u != nil {
		_ = u.guard.Do(Forever, func() error { us.forget(u); return nil })
	}
}

// HasPostponed reports whether the content of some [Update] is not written yet.
func HasPostponed() bool {
	postponed.mu.Lock()
	defer postponed.mu.Unlock()
	return len(postponed.byPath) > 0
}
