package images

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
)

// RemoveOrphans removes the files of containers that no longer exist, which a node leaves if it
// is killed during their creation or removal. Call it before any container is created.
func (im *Images) RemoveOrphans(exists func(id string) bool) error {
	return removeEntries(im.dir, im.RemoveTree, func(id string) bool { return !exists(id) })
}

// removeLeftovers removes volumes whose creation or removal was interrupted.
func (v Volumes) removeLeftovers() error {
	return removeEntries(v.dir, v.removeTree, func(name string) bool { return strings.HasPrefix(name, hiddenVolumePrefix) })
}

// removeEntries removes the selected entries of a directory.
func removeEntries(dir string, removeTree func(string) error, selected func(name string) bool) (err error) {
	entries, _ := os.ReadDir(dir) // a new node has none
	for _, e := range entries {
		if selected(e.Name()) {
			err = errors.Join(err, removeTree(filepath.Join(dir, e.Name())))
		}
	}
	return err
}
