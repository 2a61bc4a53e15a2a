// Package buildcache stores the build cache, in a directory of the image store. Several processes may use it at once.
//
//	KEY.json     an entry; its modification time is that of its last use
//	mounts/KEY/  the files of a cache mount, and KEY.lock
//
// An entry is written after its layer is on the disk, and by a rename. One that cannot be read counts as missing.
package buildcache

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/jsonfile"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// The limits of the cache. Beyond them, the entries that were used longest ago are removed.
const (
	MaxBytes   = 20 << 30
	MaxEntries = 10_000
)

const suffix = ".json"

// A Cache is a directory with entries, and one with the files of cache mounts.
type Cache struct{ dir, mounts string }

// In returns the cache of an image store, which may have another directory for unpacked files.
func In(store, unpacked string) Cache {
	return Cache{filepath.Join(store, "build-cache"), filepath.Join(unpacked, "build-cache", "mounts")}
}

// An Entry is the result of a step, the digest of some files of a stage, or a cache mount.
type Entry struct {
	Key         string    `json:"-"` // in hexadecimal digits
	Used        time.Time `json:"-"`
	Description string    `json:",omitempty"`
	Created     time.Time
	Size        int64  `json:",omitempty"`
	Layer       string `json:",omitempty"` // the diff ID of a step's layer, in hexadecimal digits
	Digest      string `json:",omitempty"`
	Path        string `json:",omitempty"` // of the files with the Digest
	Mount       bool   `json:",omitempty"`
}

func (c Cache) path(key string) string { return filepath.Join(c.dir, key+suffix) }

// MountDir returns the directory of a cache mount. It may be missing.
func (c Cache) MountDir(key string) string { return filepath.Join(c.mounts, key) }

// Get returns an entry, and marks it as used.
func (c Cache) Get(key string) (Entry, bool) {
	e, err := c.read(key)
	if err == nil {
		_ = os.Chtimes(c.path(key), time.Time{}, time.Now()) // else it is removed a little early
	}
	return e, err == nil
}

func (c Cache) read(key string) (Entry, error) {
	e := Entry{Key: key}
	err := jsonfile.Read(c.path(key), &e)
	return e, err
}

// Put adds an entry, or replaces the one with its key.
func (c Cache) Put(e Entry) error {
	if err := c.write(e); err != nil {
		return fmt.Errorf("write the build cache: %w", err)
	}
	return nil
}

func (c Cache) write(e Entry) error {
	b, err := json.Marshal(e)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(c.dir, 0o700); err != nil {
		return err
	}
	f, err := os.CreateTemp(c.dir, "new.*"+suffix) //nolint:forbidigo // a damaged entry counts as missing; List shows a leftover, so that it is removed
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	_, err = f.Write(b)
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	return os.Rename(f.Name(), c.path(e.Key)) //nolint:forbidigo // a cache with several writers
}

// List returns all entries, the most recently used first. A damaged entry has only its key and time.
func (c Cache) List() (list []Entry, err error) {
	files, err := os.ReadDir(c.dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, f := range files {
		key, ok := strings.CutSuffix(f.Name(), suffix)
		info, err := f.Info()
		if !ok || err != nil || !statedir.BuildCache.Owns(c.dir, c.path(key)) {
			continue
		}
		e, _ := c.read(key)
		e.Key, e.Used = key, info.ModTime()
		list = append(list, e)
	}
	slices.SortFunc(list, func(a, b Entry) int { return b.Used.Compare(a.Used) })
	return list, err
}

// Remove removes an entry, and reports false for a cache mount that is in use. The image store removes the layer.
func (c Cache) Remove(e Entry, removeTree func(dir string) error) (removed bool, err error) {
	if e.Mount {
		if statedir.IsInUse(c.mounts, markOf(e.Key)) { // a restore may have replaced its lock file
			return false, nil
		}
		unlock, err := c.tryLock(e.Key, true)
		if unlock == nil {
			return false, err
		}
		defer unlock()
		dir := c.MountDir(e.Key)
		if err := atomicfile.RemoveDir(dir, dir+".removed", removeTree); err != nil {
			return false, err
		}
	}
	if err := os.Remove(c.path(e.Key)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return false, err
	}
	return true, nil
}

// RecoverMounts takes over the cache mounts that 0.10 and earlier have kept beside the entries, and removes those whose
// entry is lost. It returns the number of mounts that it has dropped as copies. No build may run meanwhile.
func (c Cache) RecoverMounts(removeTree func(dir string) error) (dropped int, err error) {
	earlier := filepath.Join(c.dir, "mounts")
	files, _ := os.ReadDir(earlier) // it is usually missing
	for _, f := range files {
		e, err := c.read(f.Name())
		if err != nil {
			continue
		}
		// Nothing changes a lock file, which is older than its entry. A copy or chmod -R gives it a later ctime.
		var lock unix.Stat_t
		dir := filepath.Join(earlier, e.Key)
		inPlace := unix.Stat(dir+".lock", &lock) == nil && !time.Unix(lock.Ctim.Unix()).After(e.Created)
		if !inPlace || os.MkdirAll(c.mounts, 0o700) != nil || os.Rename(dir, c.MountDir(e.Key)) != nil { //nolint:forbidigo // a cache
			dropped++
		}
	}
	err = statedir.BuildCache.Clear(c.dir, removeTree, "mounts")
	files, _ = os.ReadDir(c.mounts)
	for _, f := range files {
		if e, _ := c.read(f.Name()); f.IsDir() && !e.Mount {
			_, removeErr := c.Remove(Entry{Key: f.Name(), Mount: true}, removeTree)
			err = errors.Join(err, removeErr)
		}
	}
	return dropped, err
}

// Excess returns the entries of List that are beyond a number of bytes, or beyond MaxEntries.
func Excess(list []Entry, maxBytes int64) []Entry {
	for i, e := range list {
		if maxBytes -= e.Size; maxBytes < 0 || i == MaxEntries {
			return list[i:]
		}
	}
	return nil
}
