package image

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/model"
)

/* Who uses a shared store

Other programs restore and delete the store's directory while processes have it open, so its lock file may be replaced
at any time. A process removes files only if none of these shows another one:

	a mark on the directory of unpacked layers   outlasts a restore and a deletion of the cache
	a mark on the store's directory              is seen by a container that has unpacked layers of its own
	a run of 0.11 or earlier                     sets no marks
	the lock file                                works on NFS, and is all that 0.11 and earlier look at

For their sake each process locks a new lock file as soon as it finds one. */

// fileLock is the file whose bytes the processes of a shared store lock.
const fileLock = "lock"

// The locks of a shared store.
const (
	lockUsers  = iota // shared by all processes; exclusive while one removes files
	lockNames         // of fileReferences
	lockLayers        // held while a layer and its recipe get their names
)

// followInterval is the time between two looks for a new lock file. `ovnd test` takes longer to start a node.
const followInterval = 20 * time.Millisecond

// A sharing is a process's part in a shared store. A nil sharing is that of a store with one process.
type sharing struct {
	dir, unpacked string
	id            string            // tells this process's downloads from those of others
	saved         map[string]target // the references at the last save; Store.mu guards it
	stopFollowing context.CancelFunc

	// removing is held with the exclusive lockUsers, which does not exclude this process's goroutines.
	removing sync.Mutex
	locks    *os.File            // has lockUsers; nil after close
	marks    []*statedir.UseMark // of dir, and of unpacked if that is another directory
}

// openSharing makes this process a user of a store. It waits while another one removes files.
func openSharing(dir, unpacked string) (*sharing, error) {
	if err := errors.Join(os.MkdirAll(dir, 0o700), os.MkdirAll(unpacked, 0o700)); err != nil {
		return nil, fmt.Errorf("make the image cache: %w", err)
	}
	ctx, stop := context.WithCancel(context.Background())
	sh := &sharing{dir: dir, unpacked: unpacked, id: model.NewID()[:12], stopFollowing: stop}
	if err := sh.join(); err != nil {
		sh.close()
		return nil, fmt.Errorf("lock the image cache %s: %w", dir, err)
	}
	go sh.follow(ctx)
	return sh, nil
}

func (sh *sharing) join() (err error) {
	sh.removing.Lock()
	defer sh.removing.Unlock()
	for _, dir := range slices.Compact([]string{sh.dir, sh.unpacked}) {
		mark, err := statedir.MarkInUse(dir, 0)
		if err != nil {
			return err
		}
		sh.marks = append(sh.marks, mark)
	}
	sh.locks, err = sh.openLock(lockUsers, unix.F_RDLCK)
	return err
}

// close ends this process's use of the store.
func (sh *sharing) close() {
	sh.stopFollowing()
	sh.removing.Lock()
	defer sh.removing.Unlock()
	for _, mark := range sh.marks {
		mark.Close()
	}
	sh.locks.Close() // nil only returns an error
	sh.locks, sh.marks = nil, nil
}

// follow keeps the current lock file locked until ctx ends.
func (sh *sharing) follow(ctx context.Context) {
	for backoff.Sleep(ctx, followInterval) {
		sh.removing.Lock()
		_ = sh.renewLocked() // the next look tries again
		sh.removing.Unlock()
	}
}

// renewLocked locks the lock file and marks its directory again if the file was replaced. It creates no missing one,
// or the deletion of the cache would fail.
func (sh *sharing) renewLocked() error {
	had, err := sh.locks.Stat()
	if err != nil && !errors.Is(err, unix.ESTALE) { // NFS has forgotten a replaced file
		return err
	}
	if now, err := os.Stat(filepath.Join(sh.dir, fileLock)); err != nil || had != nil && os.SameFile(had, now) {
		return nil
	}
	locks, err := sh.openLock(lockUsers, unix.F_RDLCK)
	if err != nil {
		return err
	}
	mark, err := statedir.MarkInUse(sh.dir, 0)
	if err != nil {
		return errors.Join(err, locks.Close())
	}
	sh.locks.Close()
	sh.marks[0].Close()
	sh.locks, sh.marks[0] = locks, mark
	return nil
}

// openLock opens the current lock file, and waits for one of its locks.
func (sh *sharing) openLock(which int64, kind int16) (*os.File, error) {
	f, err := os.OpenFile(filepath.Join(sh.dir, fileLock), os.O_RDWR|os.O_CREATE, 0o600) //nolint:forbidigo // a lock
	if err != nil {
		return nil, err
	}
	if err := setLock(f, unix.F_OFD_SETLKW, which, kind); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// setLock changes one lock. Unlike flock(2), these keep a shared lock that cannot become exclusive.
func setLock(f *os.File, command int, which int64, kind int16) error {
	for {
		err := unix.FcntlFlock(f.Fd(), command, &unix.Flock_t{Type: kind, Start: which, Len: 1})
		if !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}

// exclude takes a lock against other processes. The caller excludes its own goroutines.
func (sh *sharing) exclude(which int64) (unlock func(), err error) {
	if sh == nil {
		return func() {}, nil
	}
	f, err := sh.openLock(which, unix.F_WRLCK)
	if errors.Is(err, fs.ErrNotExist) { // the cache was deleted, and the run goes on with its unpacked layers
		return func() {}, nil
	}
	if err != nil {
		return nil, err
	}
	return func() {
		_ = setLock(f, unix.F_OFD_SETLK, which, unix.F_UNLCK) // a child may have the file until its exec
		f.Close()
	}, nil
}

// alone reports whether no other process has the store open. If so, none opens it before done is called.
func (sh *sharing) alone() (done func(), ok bool) {
	if sh == nil {
		return func() {}, true
	}
	sh.removing.Lock()
	locks, marks := sh.excludeUsersLocked()
	done = func() {
		for _, mark := range marks {
			mark.Admit()
		}
		_ = setLock(locks, unix.F_OFD_SETLK, lockUsers, unix.F_RDLCK) // a downgrade does not fail
		sh.removing.Unlock()
	}
	if len(marks) == 0 || len(marks) < len(sh.marks) || statedir.HasEarlierRun(filepath.Dir(sh.dir)) || statedir.HasEarlierRun(filepath.Dir(sh.unpacked)) {
		done()
		return nil, false
	}
	return done, true
}

// excludeUsersLocked takes the exclusive lockUsers, and then excludes other users by each mark. It returns the marks
// with which that has succeeded.
func (sh *sharing) excludeUsersLocked() (locks *os.File, marks []*statedir.UseMark) {
	if sh.renewLocked() != nil || setLock(sh.locks, unix.F_OFD_SETLK, lockUsers, unix.F_WRLCK) != nil {
		return sh.locks, nil
	}
	return sh.locks, slices.DeleteFunc(slices.Clone(sh.marks), func(m *statedir.UseMark) bool { return !m.Exclude() })
}

// ingestName returns the name of a blob's incomplete download.
func (sh *sharing) ingestName(hex string) string {
	if sh == nil {
		return hex
	}
	return "new." + sh.id + "." + hex // a leftover, if this process is killed
}
