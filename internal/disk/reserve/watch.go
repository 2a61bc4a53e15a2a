package reserve

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"
)

// A FullError reports that a directory's disk, or the user's quota there, is full.
type FullError struct {
	Dir   string
	Errno syscall.Errno
}

func (e *FullError) Error() string { return fmt.Sprintf("the disk of %s is full: %v", e.Dir, e.Errno) }

// Unwrap returns the errno.
func (e *FullError) Unwrap() error { return e.Errno }

// Check returns a [*FullError] unless a new file in dir can get n bytes. It tries that, because
// statfs knows no quotas. Other errors are left to whoever writes there.
func Check(dir string, n int64) error {
	f, err := os.CreateTemp(dir, ".probe-")
	if err == nil {
		defer f.Close()
		_ = os.Remove(f.Name()) // it was just created
		err = allocate(f, n)
	}
	if errno, _ := errors.AsType[syscall.Errno](err); IsDiskFull(errno) {
		return &FullError{dir, errno}
	}
	return nil
}

// A Watch tells whether the disks of some directories are full, which means that less than 1 MiB
// is left. All methods are safe for concurrent use.
type Watch struct {
	dirs    []string
	wasFull atomic.Bool
}

// NewWatch returns a Watch of directories.
func NewWatch(dirs ...string) *Watch { return &Watch{dirs: slices.Compact(dirs)} }

// Check returns a [*FullError] if a disk is full. It writes to the disks.
func (w *Watch) Check() (err error) {
	for _, dir := range w.dirs {
		if err = Check(dir, size); err != nil {
			break
		}
	}
	w.wasFull.Store(err != nil)
	return err
}

// Err is Check for periodic callers: it writes only if a disk seems full, or was so at the last check. So it lets
// an idle disk sleep, and does not notice a used-up quota first.
func (w *Watch) Err() error {
	if w.wasFull.Load() || slices.ContainsFunc(w.dirs, seemsFull) {
		return w.Check()
	}
	return nil
}

func seemsFull(dir string) bool {
	var fs unix.Statfs_t
	if unix.Statfs(dir, &fs) != nil {
		return false
	}
	noInodes := fs.Files > 0 && fs.Ffree == 0
	return noInodes || fs.Bavail*uint64(fs.Bsize) < size
}
