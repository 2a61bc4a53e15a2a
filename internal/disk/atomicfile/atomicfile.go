// Package atomicfile is the one way to write files and directories that outlive the process. The linter forbids the
// functions of package os that it replaces.
//
// When a function returns nil, its change survives a power cut. A change that the cut interrupts is complete or
// absent. That takes two syncs: the content has to be on the disk before it gets its name, or the name leads to an
// empty file, and then the directory has to be, or the name is lost. The exceptions are [WriteCache] and [SkipSyncs].
package atomicfile

import (
	"bytes"
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/ovnd/ovnd/internal/disk/inode"
)

// TempSuffix ends the name of a file while it is written. The name is always the same, so crashes
// leave at most one such file behind, and a file must have only one writer at a time.
const TempSuffix = ".tmp"

// Write replaces the file at path, with mode 0600 or a private ACL. It can take half a minute on a busy disk.
// A file that has the content already needs no disk space.
func Write(path string, data []byte) error { return WriteMode(path, data, 0) }

// WriteMode is [Write] for a file that gets another mode, unless mode is 0.
func WriteMode(path string, data []byte, mode fs.FileMode) error {
	if mode == 0 && hasContent(path, data) {
		return cmp.Or(Sync(path), Sync(filepath.Dir(path))) // its writer may not have got that far
	}
	if err := writeTemp(path, data, mode, !IsTemporary(path)); err != nil {
		return err
	}
	return Rename(path+TempSuffix, path)
}

// WriteCache is [Write] without a sync, for a file that the node can make again. A crash of the program does the file
// no harm, but after a power cut it may be old, empty or damaged.
func WriteCache(path string, data []byte) error {
	if hasContent(path, data) {
		return nil
	}
	if err := writeTemp(path, data, 0, false); err != nil {
		return err
	}
	return rename(path+TempSuffix, path)
}

func hasContent(path string, data []byte) bool {
	if info, err := os.Stat(path); err != nil || info.Size() != int64(len(data)) {
		return false
	}
	old, err := os.ReadFile(path)
	return err == nil && bytes.Equal(old, data)
}

func writeTemp(path string, data []byte, mode fs.FileMode, sync bool) error {
	f, err := createPrivate(path + TempSuffix)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	if err == nil && mode != 0 {
		err = f.Chmod(mode)
	}
	if err == nil && sync {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		os.Remove(f.Name())
	}
	return err
}

// Commit gives a complete file its name, or a directory whose files are on the disk already.
func Commit(draft, path string) error {
	if err := Sync(draft); err != nil {
		return err
	}
	return Rename(draft, path)
}

// Rename moves a file or directory whose content is on the disk already.
func Rename(from, to string) error {
	if err := rename(from, to); err != nil {
		return err
	}
	return Sync(filepath.Dir(to))
}

// RemoveDir removes a directory, if it exists. It first renames it to aside, so that a crash leaves no part of it under
// its name. A full disk may refuse that, and overlayfs does for a directory of a lower layer: it is then removed in place.
func RemoveDir(dir, aside string, removeTree func(string) error) error {
	_ = removeTree(aside) // a leftover, for which the rename reports an error
	err := Rename(dir, aside)
	if errors.Is(err, syscall.EXDEV) || errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		return cmp.Or(removeTree(dir), Sync(filepath.Dir(dir)))
	}
	if ignoreMissing(err) != nil {
		return err
	}
	return removeTree(aside)
}

// Remove removes a file, if it exists.
func Remove(path string) error {
	if err := RemoveCache(path); err != nil {
		return err
	}
	return ignoreMissing(Sync(filepath.Dir(path)))
}

// RemoveCache is [Remove] without a sync.
func RemoveCache(path string) error {
	postponed.cancel(path)
	return ignoreMissing(os.Remove(path))
}

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// MkdirAll creates a directory and its missing parents.
func MkdirAll(dir string, mode fs.FileMode) error {
	return MkdirWith(dir, func(dir string) error { return os.MkdirAll(dir, mode) })
}

// MkdirWith is [MkdirAll] with another function that creates the directories.
func MkdirWith(dir string, mkdirAll func(string) error) error {
	var parents []string // of the missing directories
	for at := dir; !IsTemporary(dir) && !inode.Exists(at) && at != filepath.Dir(at); at = filepath.Dir(at) {
		parents = append(parents, filepath.Dir(at))
	}
	err := mkdirAll(dir)
	for _, parent := range parents {
		err = cmp.Or(err, Sync(parent))
	}
	return err
}

// IsDiskFull reports whether err is due to a full disk or quota.
func IsDiskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}
