package stored

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/sys/mountinfo"

	"github.com/ovnd/ovnd/image"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/sandbox/container"
)

// A Dir is a directory with files of ovnd, or a link in the place of one.
type Dir struct {
	Path, Purpose string
	only          []string // the entries that are ovnd's; nil: all
}

// String says what Remove deletes.
func (d Dir) String() string {
	if isLink(d.Path) {
		return d.Path + ": only this link"
	}
	text := d.Path + ": " + d.Purpose
	if _, foreign, _ := d.entries(); len(foreign) > 0 { // Remove reports an error
		text += fmt.Sprintf(", but not %s and other files of yours", foreign[0])
	}
	return text
}

// entries returns the names in the directory that are ovnd's, and the others.
func (d Dir) entries() (own, foreign []string, err error) {
	all, err := os.ReadDir(d.Path)
	for _, e := range all {
		isMatch := func(name string) bool { return e.Name() == name || isLeftoverOf(name, e.Name()) }
		if d.only == nil || slices.ContainsFunc(d.only, isMatch) {
			own = append(own, e.Name())
		} else {
			foreign = append(foreign, e.Name())
		}
	}
	return own, foreign, err
}

// isLeftoverOf reports whether an entry is an unfinished, rotated or discarded form of the entry with that name.
func isLeftoverOf(name, entry string) bool {
	return entry == name+".tmp" || entry == name+".1" || strings.HasPrefix(entry, name+".old-")
}

// Remove deletes ovnd's files, and the directory if it is empty then. It keeps what is mounted below the
// directory, and reports that as an error.
func (d Dir) Remove() error {
	if isLink(d.Path) {
		return os.Remove(d.Path)
	}
	root, err := filepath.EvalSymlinks(d.Path) // the form of the list of mounts
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	r, err := newRemover()
	if err != nil {
		return err
	}
	own, foreign, err := d.entries()
	for _, name := range own {
		if name != statedir.LockFile {
			err = errors.Join(err, r.remove(filepath.Join(root, name)))
		}
	}
	if err != nil {
		return err
	}
	// The lock file goes last: by it the next call recognizes a state directory whose removal has failed.
	if err := r.remove(filepath.Join(root, statedir.LockFile)); err != nil || len(foreign) > 0 || slices.Contains(r.mounts, root) {
		return err
	}
	return os.Remove(root)
}

// A remover removes trees, except for what is mounted in them.
type remover struct {
	// mounts are all mount points. Device numbers would not show a bind mount from the same file system.
	mounts []string
	users  image.Users // nil: this user has no subordinate IDs
}

func newRemover() (r remover, err error) {
	mounts, err := mountinfo.GetMounts(nil)
	if err != nil {
		return r, fmt.Errorf("cannot tell which directories are mounted: %w", err)
	}
	for _, m := range mounts {
		r.mounts = append(r.mounts, m.Mountpoint)
	}
	if ids, err := container.FindIDs(); err == nil {
		r.users = ids
	}
	return r, nil
}

// remove removes a file or a tree. No element of path but the last may be a link.
func (r remover) remove(path string) error {
	if slices.Contains(r.mounts, path) {
		return fmt.Errorf("%s is a mount point, so its files stay: unmount it, and run this command again", path)
	}
	if !slices.ContainsFunc(r.mounts, func(m string) bool { return strings.HasPrefix(m, path+"/") }) {
		err := image.RemoveTreeOf(r.users, path)
		if errors.Is(err, fs.ErrPermission) {
			err = fmt.Errorf("%w: its owner is neither this user nor one of its subordinate IDs, so an administrator has to remove %s", err, path)
		}
		return err
	}
	entries, err := os.ReadDir(path)
	for _, e := range entries {
		err = errors.Join(err, r.remove(filepath.Join(path, e.Name())))
	}
	return err
}
