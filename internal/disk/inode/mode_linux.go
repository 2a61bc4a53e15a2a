package inode

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// MkdirAll creates a directory for containers, and its missing parents, with mode 0755 whatever the umask is.
func MkdirAll(dir string) error {
	dir = filepath.Clean(dir)
	err := os.Mkdir(dir, 0o755)
	if errors.Is(err, fs.ErrNotExist) && filepath.Dir(dir) != dir {
		if err = MkdirAll(filepath.Dir(dir)); err == nil {
			err = os.Mkdir(dir, 0o755)
		}
	}
	info, statErr := os.Stat(dir)
	if statErr != nil || !info.IsDir() {
		return errors.Join(err, statErr)
	}
	if err == nil {
		_ = os.Chmod(dir, info.Mode()|0o755) // some file systems have no modes
	}
	return nil
}

// StopInheritance keeps new files in dir from inheriting its default ACL, which overrides the umask, and its group.
func StopInheritance(dir string) {
	_ = unix.Removexattr(dir, DefaultACL) // mostly it has none
	if info, err := os.Stat(dir); err == nil && info.Mode()&fs.ModeSetgid != 0 {
		_ = os.Chmod(dir, info.Mode()&^fs.ModeSetgid) // some file systems have no modes
	}
}
