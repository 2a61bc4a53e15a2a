package statedir

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"
)

// This file tells which directories, above all of the test cache, other processes use.
//
// A lock file alone is not enough. An archiver that restores the cache replaces each file, and the next process
// then locks the new one. The archiver keeps the directories, so a mark is a lock on a directory. Marks work between the containers
// of a machine, but not between machines, and 0.11 and earlier set none. So ovnd uses lock files too.

// A UseMark says that this process uses a directory, until Close or the end of the process.
type UseMark struct {
	dir  *os.File
	part int64
}

// MarkInUse marks a part of a directory, or with 0 all of it. It waits while a process is in [UseMark.Exclude]. A file system
// that cannot lock directories is no error.
func MarkInUse(dir string, part int64) (*UseMark, error) {
	f, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	// A directory cannot be opened for writing, so fcntl has no exclusive lock for it, and flock has that job.
	_ = unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_RDLCK, Start: part, Len: 1})
	m := &UseMark{f, part}
	_ = m.flock(unix.LOCK_SH)
	_ = m.flock(unix.LOCK_UN)
	return m, nil
}

// IsInUse reports whether a part of a directory has a mark.
func IsInUse(dir string, part int64) bool {
	f, err := os.Open(dir)
	if err != nil {
		return false
	}
	defer f.Close()
	return (&UseMark{f, part}).hasOthers()
}

func (m *UseMark) hasOthers() bool {
	lock := unix.Flock_t{Type: unix.F_WRLCK, Start: m.part, Len: 1}
	return unix.FcntlFlock(m.dir.Fd(), unix.F_OFD_GETLK, &lock) == nil && lock.Type != unix.F_UNLCK
}

func (m *UseMark) flock(how int) error {
	for {
		if err := unix.Flock(int(m.dir.Fd()), how); !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}

// Exclude reports whether m is the only mark. If so, no call of MarkInUse returns before Admit.
func (m *UseMark) Exclude() bool {
	if errors.Is(m.flock(unix.LOCK_EX|unix.LOCK_NB), unix.EWOULDBLOCK) {
		return false
	}
	if m.hasOthers() {
		m.Admit()
		return false
	}
	return true
}

// Admit undoes Exclude.
func (m *UseMark) Admit() { _ = m.flock(unix.LOCK_UN) }

// Close removes the mark. m may be nil.
func (m *UseMark) Close() {
	if m != nil {
		m.dir.Close()
	}
}

// A run of `ovnd test` has a directory beside the layers that its containers use. Its name begins with RunPrefix. The run
// locks RunOwnerFile there, and marks the directory.
const (
	RunPrefix    = "ovnd-test-"
	RunOwnerFile = OwnerFile
)

// IsRun reports whether the run that owns a directory is still going on.
func IsRun(dir string) bool { return IsInUse(dir, 0) || isOwned(dir) }

// HasRun reports whether any run in parent is still going on.
func HasRun(parent string) bool { return slices.ContainsFunc(runs(parent), IsRun) }

// HasEarlierRun is HasRun for the runs of 0.11 and earlier.
func HasEarlierRun(parent string) bool {
	return slices.ContainsFunc(runs(parent), func(dir string) bool { return isOwned(dir) && !IsInUse(dir, 0) })
}

func runs(parent string) []string {
	names, _ := fs.Glob(os.DirFS(parent), RunPrefix+"*") // the pattern is valid
	for i, name := range names {
		names[i] = filepath.Join(parent, name)
	}
	return names
}

func isOwned(dir string) bool {
	f, err := os.Open(filepath.Join(dir, RunOwnerFile))
	if err != nil {
		return false
	}
	defer f.Close()
	return errors.Is(unix.Flock(int(f.Fd()), unix.LOCK_SH|unix.LOCK_NB), unix.EWOULDBLOCK)
}
