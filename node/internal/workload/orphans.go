package workload

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// RemoveOrphans removes the logs and files of tasks without a record, which a node leaves if it
// is killed during their creation or removal. isContainer reports whether an ID is that of a
// container, which keeps them. Call RemoveOrphans before Join.
func (r *Runner) RemoveOrphans(isContainer func(id string) bool) error {
	exists := func(id string) bool {
		_, err := os.Lstat(r.files.path(id))
		return !errors.Is(err, fs.ErrNotExist) || isContainer(id)
	}
	err := r.cfg.Images.RemoveOrphans(exists)
	logs, _ := os.ReadDir(r.files.logDir()) // a new node has none
	for _, e := range logs {
		path := filepath.Join(r.files.logDir(), e.Name())
		if id, _, ok := strings.Cut(e.Name(), ".log."); ok && !exists(id) && statedir.Sandboxes.Owns(r.files.dir, path) {
			err = errors.Join(err, os.Remove(path))
		}
	}
	return err
}
