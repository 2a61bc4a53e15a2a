package atomicfile

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"syscall"
)

// temporary has the directories of SkipSyncs as its keys.
var temporary sync.Map

// SkipSyncs turns this process's syncs off in a directory that is of no use after a reboot.
func SkipSyncs(dir string) { temporary.Store(dir, true) }

// ResumeSyncs undoes [SkipSyncs] for the same directory.
func ResumeSyncs(dir string) { temporary.Delete(dir) }

// IsTemporary reports whether [SkipSyncs] applies to a path.
func IsTemporary(path string) bool {
	_, found := temporary.Load(path)
	parent := filepath.Dir(path)
	return found || parent != path && IsTemporary(parent)
}

// Sync writes a file's content, or a directory's names, to the disk.
func Sync(path string) error {
	if IsTemporary(path) || runtime.GOOS == "windows" { // which syncs only what is open for writing
		return nil
	}
	return syncOpened(os.Open(path))
}

// syncOpened syncs and closes the result of an open.
func syncOpened(f *os.File, err error) error {
	if err == nil {
		defer f.Close()
		err = f.Sync()
	}
	// Some file systems sync no directories, and a user may write to a directory without the right to open it.
	if errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported) || errors.Is(err, fs.ErrPermission) {
		return nil
	}
	return err
}
