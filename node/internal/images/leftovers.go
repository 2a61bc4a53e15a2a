package images

import (
	"errors"
	"path/filepath"
	"strings"

	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// RemoveOrphans removes the files of containers that no longer exist, which a node leaves if it
// is killed during their creation or removal. Call it before any container is created.
func (im *Images) RemoveOrphans(exists func(id string) bool) error {
	return removeEntries(statedir.Containers, im.dir, im.RemoveTree, func(id string) bool { return !exists(id) })
}

// removeLeftovers removes volumes whose creation or removal was interrupted.
func (v Volumes) removeLeftovers() error {
	return removeEntries(statedir.Volumes, v.dir, v.removeTree, func(name string) bool {
		return strings.HasPrefix(name, hiddenVolumePrefix) && !statedir.IsStagedVolume(filepath.Join(v.dir, name))
	})
}

// removeEntries removes the selected ones of ovnd's entries in a directory.
func removeEntries(kind statedir.Entry, dir string, removeTree func(string) error, selected func(name string) bool) (err error) {
	own, _ := kind.Split(dir)
	for _, path := range own {
		if selected(filepath.Base(path)) {
			err = errors.Join(err, removeTree(path))
		}
	}
	return err
}
