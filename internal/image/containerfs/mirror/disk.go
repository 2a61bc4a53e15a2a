package mirror

import (
	"cmp"
	"fmt"
	"math"
	"os"

	"golang.org/x/sys/unix"
)

const (
	// maxSingleSyncs is the number of changed files that a pass syncs one by one. A sync of the file system waits only
	// once, but also for all that other programs have written.
	maxSingleSyncs = 256
	// spaceInterval is how much a pass writes between two looks at the free space, in bytes.
	spaceInterval = 4 << 20
	// maxHeadroom limits the space that a copy leaves free, in bytes.
	maxHeadroom = 1 << 30
	// spareInodes is the number of inodes that a copy leaves free.
	spareInodes = 1000
)

// A syncer writes the changes of a pass to the disk.
type syncer struct {
	files []int
	all   bool // it syncs the file system instead
}

// add takes over an open file.
func (s *syncer) add(fd int) {
	if !s.all && len(s.files) < maxSingleSyncs {
		startWriteback(fd)
		s.files = append(s.files, fd)
		return
	}
	closeFD(fd)
	s.close()
	s.all = true
}

func (s *syncer) sync(dir int) (err error) {
	if s.all {
		return os.NewSyscallError("syncfs", unix.Syncfs(dir)) //nolint:forbidigo // see maxSingleSyncs
	}
	for _, fd := range s.files {
		err = cmp.Or(err, unix.Fsync(fd)) //nolint:forbidigo // the index counts only afterwards
	}
	return os.NewSyscallError("fsync", err)
}

func (s *syncer) close() {
	for _, fd := range s.files {
		closeFD(fd)
	}
	s.files = nil
}

// startWriteback lets the disk work while the pass continues.
func startWriteback(fd int) { _ = unix.SyncFileRange(fd, 0, 0, unix.SYNC_FILE_RANGE_WRITE) } // the sync reports errors

// freeBytes returns the available space of a file's disk. If that is unknown, it is unlimited.
func freeBytes(fd int) int64 {
	var fs unix.Statfs_t
	if unix.Fstatfs(fd, &fs) != nil || fs.Blocks == 0 {
		return math.MaxInt64
	}
	return int64(fs.Bavail) * fs.Bsize
}

// CheckRoom returns an error with ENOSPC unless size bytes fit on a file's disk and leave headroom for running services: a
// twentieth of the disk, up to 1 GiB.
func CheckRoom(fd int, size int64) error {
	var fs unix.Statfs_t
	if unix.Fstatfs(fd, &fs) != nil || fs.Blocks == 0 {
		return nil // writes will tell
	}
	switch {
	case int64(fs.Bavail)*fs.Bsize < size+headroom(&fs):
		return fmt.Errorf("%w, beside the %d MiB that a copy leaves free", unix.ENOSPC, headroom(&fs)>>20)
	case fs.Files > 0 && fs.Ffree < spareInodes+spaceInterval/pageSize:
		return fmt.Errorf("%w: too few inodes are free", unix.ENOSPC)
	}
	return nil
}

func headroom(fs *unix.Statfs_t) int64 { return min(int64(fs.Blocks)*fs.Bsize/20, maxHeadroom) }

// IsNearlyFull reports whether less than half of the headroom is left on a directory's disk.
func IsNearlyFull(dir string) bool {
	var fs unix.Statfs_t
	return unix.Statfs(dir, &fs) == nil && int64(fs.Bavail)*fs.Bsize < headroom(&fs)/2
}

// A spaceGuard keeps a copy from filling its disk.
type spaceGuard struct {
	dir     int
	allowed int64 // bytes until the next check
}

// take is called before a write of size bytes.
func (g *spaceGuard) take(size int64) error {
	if g.allowed -= size; g.allowed >= 0 {
		return nil
	}
	g.allowed = spaceInterval
	return CheckRoom(g.dir, size)
}
