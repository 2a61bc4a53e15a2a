package mirror

import (
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// racyWindow is how long after a change a file gets no stamp: a second change may get the same coarse time, and a
// write may still be under way. Git calls such files racily clean. Tests shorten it.
var racyWindow = 2 * time.Second

const (
	// maxClockStep is the largest step back of the clock that leaves stamps valid.
	maxClockStep = 100 * time.Millisecond
	// minFlushed is the size in bytes from which a file's stamp is worth a wait for the disk.
	minFlushed = 1 << 20
)

// A stamp identifies a version of a regular file: each later change gives the file another ctime, which no program can set.
type stamp struct {
	fileID
	changed int64 // ctime, in nanoseconds; with 0 the stamp proves nothing
}

type fileID struct{ device, inode uint64 }

func idOf(st *unix.Stat_t) fileID { return fileID{st.Dev, st.Ino} }

// proves reports whether a file has not changed since it got the stamp.
func (s stamp) proves(st *unix.Stat_t) bool {
	return s.changed != 0 && s == stamp{idOf(st), st.Ctim.Nano()}
}

// newStamp returns the stamp of an open file whose content has not been read yet.
func newStamp(f *file, withProof bool) stamp {
	s := stamp{fileID: idOf(&f.stat)}
	if withProof && time.Since(time.Unix(f.stat.Ctim.Unix())) > racyWindow && makeClean(f) {
		s.changed = f.stat.Ctim.Nano()
	}
	return s
}

// makeClean writes a file's dirty pages back, if that is worth it: a write through a shared mapping changes ctime only
// if its page is clean.
func makeClean(f *file) bool {
	var cached unix.Cachestat_t
	if f.size < minFlushed && unix.Cachestat(uint(f.fd), &unix.CachestatRange{}, &cached, 0) == nil {
		return cached.Dirty == 0
	}
	return unix.SyncFileRange(f.fd, 0, 0, unix.SYNC_FILE_RANGE_WRITE_AND_WAIT) == nil
}

// stampsWork reports whether a file system takes ctime from this machine's clock, and changes it when a mapped page
// becomes dirty. tmpfs, for example, does not.
func stampsWork(fd int) bool {
	var fs unix.Statfs_t
	if unix.Fstatfs(fd, &fs) != nil {
		return false
	}
	switch uint32(fs.Type) {
	case unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.F2FS_SUPER_MAGIC:
		return true
	}
	return false
}

// An epoch is a time during which stamps stay valid. It ends with a reboot, because a power cut may keep a file's ctime
// and lose its data, and when the clock is set back, because a ctime may then repeat.
type epoch struct {
	bootID string
	booted int64 // by the clock as it is set now, in nanoseconds
}

func currentEpoch() epoch {
	id, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	var uptime unix.Timespec
	if err != nil || unix.ClockGettime(unix.CLOCK_BOOTTIME, &uptime) != nil {
		return epoch{}
	}
	return epoch{string(id), time.Now().UnixNano() - uptime.Nano()}
}

// continues reports whether the stamps of an earlier pass are valid in e.
func (e epoch) continues(earlier epoch) bool {
	return e.bootID != "" && e.bootID == earlier.bootID && e.booted >= earlier.booted-int64(maxClockStep)
}
