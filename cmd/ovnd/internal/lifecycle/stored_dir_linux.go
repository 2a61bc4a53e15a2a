package lifecycle

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/sys/mountinfo"

	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/sandbox/container"
)

// This file removes the directories in which ovnd keeps files for this user, for `ovnd uninstall`.
//
// "rm -r" is not enough: images have read-only directories, and the files of containers may belong to the user's
// subordinate IDs. It also does too much, because it enters mounted directories, and because a state directory that
// the user has chosen may hold other files too.

// A storedDir is a directory with files of ovnd, or a link in the place of one.
type storedDir struct {
	Path, Purpose string
	kinds         []statedir.Entry // tell which files are ovnd's
}

// String says what Remove deletes.
func (d storedDir) String() string {
	if isLink(d.Path) {
		return d.Path + ": only this link"
	}
	text := d.Path + ": " + d.Purpose
	_, foreign := d.split(d.Path)
	if foreign = slices.DeleteFunc(foreign, statedir.IsJobDir); len(foreign) > 0 { // these are listed as nodes
		text += fmt.Sprintf(", but not %s and other files of yours", strings.TrimPrefix(foreign[0], d.Path+"/"))
	}
	return text
}

// split returns the paths below root that are ovnd's, and the others. root is a path of the directory.
func (d storedDir) split(root string) (own, foreign []string) {
	for _, kind := range d.kinds {
		ownPart, foreignPart := kind.Split(root)
		own, foreign = append(own, ownPart...), append(foreign, foreignPart...)
	}
	return own, slices.DeleteFunc(foreign, func(path string) bool { return slices.Contains(own, path) })
}

// Remove deletes ovnd's files, and the directory if it is empty then. It keeps what is mounted below the
// directory, and reports that as an error.
func (d storedDir) Remove() error {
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
	own, foreign := d.split(root)
	// These files go last, so that the next call still recognizes a state directory whose removal has failed.
	marks := []string{statedir.Machine.In(root), statedir.LockFile.In(root)}
	for _, path := range own {
		if !slices.Contains(marks, path) {
			err = errors.Join(err, r.remove(path))
		}
	}
	for _, path := range marks {
		if err == nil && slices.Contains(own, path) {
			err = r.remove(path)
		}
	}
	if err != nil || len(foreign) > 0 || slices.Contains(r.mounts, root) {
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
