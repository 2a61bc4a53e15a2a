package docker

import (
	"os"
	"path/filepath"
	"syscall"

	"github.com/ovnd/ovnd/api/types"
)

// directoriesOf identifies the directories above the file of a backup. A container sees the same numbers as its node.
func directoriesOf(file string) (ids []types.FileID) {
	if file == "-" {
		file, _ = os.Readlink("/proc/self/fd/1") // a pipe has no absolute path
		if !filepath.IsAbs(file) {
			return nil
		}
	}
	dir, err := filepath.Abs(filepath.Dir(file))
	if err == nil {
		dir, err = filepath.EvalSymlinks(dir)
	}
	for ; err == nil && dir != "/"; dir = filepath.Dir(dir) {
		var st syscall.Stat_t
		if err = syscall.Stat(dir, &st); err == nil {
			ids = append(ids, types.FileID{Device: st.Dev, Inode: st.Ino})
		}
	}
	return ids
}
