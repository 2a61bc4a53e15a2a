//go:build unix

package localsock

import (
	"fmt"
	"os"
	"syscall"
)

// PrivateDir creates dir with mode 0700, or checks that no other user may enter it.
func PrivateDir(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("directory %s: %w: choose another with --state-dir", dir, err)
	}
	info, err := os.Stat(dir)
	if err != nil {
		return fmt.Errorf("directory %s: %w", dir, err)
	}
	if st, ok := info.Sys().(*syscall.Stat_t); ok && int(st.Uid) != os.Geteuid() {
		return fmt.Errorf("directory %s belongs to user %d: choose another with --state-dir", dir, st.Uid)
	}
	if info.Mode().Perm()&0o077 == 0 {
		return nil
	}
	// Do not change the mode of a directory with other contents (/tmp, a home): that would
	// break other programs.
	if entries, err := os.ReadDir(dir); err != nil || len(entries) > 0 {
		return fmt.Errorf("directory %s is open to other users and not empty: chmod 700 it, or choose another with --state-dir", dir)
	}
	return os.Chmod(dir, 0o700)
}

// MkdirPrivate creates dir for this user alone, unless it exists.
func MkdirPrivate(dir string) error { return os.MkdirAll(dir, 0o700) }
