//go:build linux

package localswarm

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/sandbox/container"
)

// ownerFile is locked by the owner of its directory. A directory whose file is not locked is abandoned.
const ownerFile = statedir.RunOwnerFile

// An ownedDir is a temporary directory that others remove if its owner was killed.
type ownedDir struct {
	path string
	lock *os.File
	mark *statedir.UseMark // nil in a process that is not the owner
}

func newOwnedDir(parent, prefix string) (*ownedDir, error) {
	path, err := os.MkdirTemp(parent, prefix)
	if err != nil {
		return nil, err
	}
	// The file gets its name when it is locked, or another process could take the directory for abandoned.
	lock, err := os.CreateTemp(path, "")
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(path))
	}
	d := &ownedDir{path: path, lock: lock}
	d.mark, err = statedir.MarkInUse(path, 0)
	if err = cmp.Or(err, unix.Flock(int(lock.Fd()), unix.LOCK_EX)); err == nil {
		err = os.Rename(lock.Name(), filepath.Join(path, ownerFile))
	}
	if err != nil {
		return nil, errors.Join(err, d.remove())
	}
	return d, nil
}

// remove removes the directory, including files that belong to other users of containers. The owner's file goes
// last, so that the next swarm finishes an interrupted removal.
func (d *ownedDir) remove() error {
	defer d.mark.Close()
	defer d.lock.Close()
	entries, err := os.ReadDir(d.path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	users := Users()
	for _, e := range entries {
		if e.Name() != ownerFile {
			err = errors.Join(err, image.RemoveTreeOf(users, filepath.Join(d.path, e.Name())))
		}
	}
	if err != nil {
		return err
	}
	return os.RemoveAll(d.path)
}

// Users returns this user's subordinate IDs, or nil.
func Users() image.Users {
	if ids, err := container.FindIDs(); err == nil {
		return ids
	}
	return nil
}

// disown makes the directory an ordinary one.
func (d *ownedDir) disown() error {
	defer d.mark.Close()
	defer d.lock.Close()
	return os.Remove(filepath.Join(d.path, ownerFile))
}

// removeAbandoned removes this user's directories whose owners were killed, and ends their processes. What it
// cannot remove stays for the next call.
func removeAbandoned(parent, prefix string) {
	entries, _ := os.ReadDir(parent) // the caller reports a missing directory
	for _, e := range entries {
		path := filepath.Join(parent, e.Name())
		number, hasPrefix := strings.CutPrefix(e.Name(), prefix)
		if _, err := strconv.ParseUint(number, 10, 32); err == nil && hasPrefix && e.IsDir() && statedir.IsOwn(path) && !statedir.IsInUse(path, 0) {
			removeIfAbandoned(path, unix.LOCK_NB)
		}
	}
}

// removeIfAbandoned waits for the owner's end, unless flags has LOCK_NB.
func removeIfAbandoned(path string, flags int) {
	lock, err := os.OpenFile(filepath.Join(path, ownerFile), os.O_RDWR, 0)
	if err != nil {
		return
	}
	if unix.Flock(int(lock.Fd()), unix.LOCK_EX|flags) != nil {
		lock.Close()
		return
	}
	_ = killMarked(path)
	_ = (&ownedDir{path: path, lock: lock}).remove()
}
