package workload

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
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
		if id, _, ok := strings.Cut(e.Name(), ".log."); ok && !exists(id) {
			err = errors.Join(err, os.Remove(filepath.Join(r.files.logDir(), e.Name())))
		}
	}
	return err
}
