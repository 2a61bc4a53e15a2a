package reserve

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/stall"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// stalledAfter is the time after which a disk that has not answered counts as stalled.
const stalledAfter = 15 * time.Second

// faults are the errors of a disk that cannot be written.
var faults = []syscall.Errno{unix.ENOSPC, unix.EDQUOT, unix.EROFS, unix.EIO}

// A DiskError reports that a directory's disk cannot be written.
type DiskError struct {
	Dir   string
	State string // such as "is full"
	Err   error
}

func (e *DiskError) Error() string {
	return fmt.Sprintf("the disk of %s %s: %v", e.Dir, e.State, e.Err)
}

// Unwrap returns the errno, or [stall.ErrStalled].
func (e *DiskError) Unwrap() error { return e.Err }

// Blame returns a [*DiskError] if the disk of dir is the cause of err, and otherwise nil. It goes by the
// text, because SwarmKit's databases pass on nothing else of some errors.
func Blame(dir string, err error) error {
	i := slices.IndexFunc(faults, func(fault syscall.Errno) bool { return err != nil && strings.Contains(err.Error(), fault.Error()) })
	switch {
	case errors.Is(err, stall.ErrStalled):
		return &DiskError{dir, "has stalled", stall.ErrStalled}
	case i < 0:
		return nil
	case faults[i] == unix.EROFS:
		return &DiskError{dir, "is read-only", faults[i]}
	case faults[i] == unix.EIO:
		return &DiskError{dir, "has failed", faults[i]}
	case freeInodes(dir) < startInodes:
		return &DiskError{dir, "is out of inodes", faults[i]}
	}
	return &DiskError{dir, "is full", faults[i]}
}

// Check returns a [*DiskError] unless a new file in dir can get n bytes. It tries that, because
// statfs knows no quotas. Other errors are left to whoever writes there.
func Check(dir string, n int64) error {
	f, err := os.CreateTemp(dir, ".probe-")
	if err == nil {
		defer f.Close()
		_ = os.Remove(f.Name()) // it was just created
		err = unix.Fallocate(int(f.Fd()), 0, 0, n)
	}
	if errors.Is(err, unix.EOPNOTSUPP) { // each task's start comes here, so it must not write all n bytes
		err = allocate(f, int64(os.Getpagesize()))
	} else if err == nil {
		n = 0 // it has them now
	}
	if err == nil && seemsFull(dir, n) {
		err = unix.ENOSPC
	}
	return Blame(dir, err)
}

// A Watch tells whether the disks of some directories can be written, and have 1 MiB left. All methods are safe for
// concurrent use, and return although a disk has stalled. A nil Watch finds nothing.
type Watch struct{ disks []*disk }

type disk struct {
	dir               string
	checking, looking stall.Guard
	fault             atomic.Pointer[DiskError] // the last result
	written           int64                     // blocksWritten after the last look; only look uses it
}

// NewWatch returns a Watch of directories.
func NewWatch(dirs ...string) *Watch {
	w := new(Watch)
	for _, dir := range slices.Compact(dirs) {
		w.disks = append(w.disks, &disk{dir: dir, written: blocksWritten()})
	}
	return w
}

// Check returns a [*DiskError] if a disk cannot be written. It writes to the disks.
func (w *Watch) Check() error {
	return w.each(func(d *disk) {
		_ = d.checking.Do(stalledAfter, func() error { return d.record(Check(d.dir, size)) })
	})
}

// Err is Check for periodic callers: it writes only if something points to a fault. So it lets
// an idle disk sleep, and does not notice a used-up quota first.
func (w *Watch) Err() error {
	return w.each(func(d *disk) {
		_ = d.looking.Do(stall.Patience, func() error { return d.record(d.look()) })
	})
}

// each returns the first fault that the disks have after a call of examine.
func (w *Watch) each(examine func(*disk)) error {
	if w == nil {
		return nil
	}
	for _, d := range w.disks {
		examine(d)
		if max(d.checking.Age(), d.looking.Age()) >= stalledAfter {
			return Blame(d.dir, stall.ErrStalled)
		}
		if fault := d.fault.Load(); fault != nil {
			return fault
		}
	}
	return nil
}

func (d *disk) record(err error) error {
	fault, _ := errors.AsType[*DiskError](err)
	d.fault.Store(fault)
	return err
}

func (d *disk) look() error {
	defer func() { d.written = blocksWritten() }()
	if d.fault.Load() != nil || seemsFull(d.dir, size) || atomicfile.HasPostponed() {
		return Check(d.dir, size)
	}
	err := touch(d.dir)
	if err == nil && blocksWritten() != d.written {
		// Only a sync shows a device that hangs below the page cache. The node is not idle, so the disk is awake.
		err = Blame(d.dir, atomicfile.Sync(d.dir))
	}
	return err
}

// touch asks for the right to write in a state directory, and writes nothing. It blocks on a frozen file system.
func touch(dir string) error {
	// Linux checks the mount before it looks for the name.
	removeErr := unix.Unlink(filepath.Join(dir, ".probe-none"))
	// A file system that has shut itself down may still be mounted for writing, but it refuses this.
	f, openErr := os.OpenFile(statedir.LockFile.In(dir), os.O_WRONLY, 0)
	f.Close() // nil only returns an error
	return cmp.Or(Blame(dir, removeErr), Blame(dir, openErr))
}

// blocksWritten returns a number that grows whenever this process writes to a disk.
func blocksWritten() int64 {
	var usage unix.Rusage
	_ = unix.Getrusage(unix.RUSAGE_SELF, &usage) // the arguments are valid
	return usage.Oublock
}

// seemsFull reports whether a disk lacks n bytes, or the inodes for a task.
func seemsFull(dir string, n int64) bool {
	var fs unix.Statfs_t
	if unix.Statfs(dir, &fs) != nil || fs.Blocks == 0 {
		return false
	}
	return freeInodes(dir) < startInodes || fs.Bavail*uint64(fs.Bsize) < uint64(n)
}
