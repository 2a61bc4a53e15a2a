//go:build unix

package statedir

import (
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// IsOwn reports whether dir is a directory of this user.
func IsOwn(dir string) bool {
	info, err := os.Stat(dir)
	if err != nil || !info.IsDir() {
		return false
	}
	st, ok := info.Sys().(*syscall.Stat_t)
	return ok && int(st.Uid) == os.Geteuid()
}

// isPrivate reports whether dir is this user's directory, and no link to one.
func isPrivate(dir string) bool {
	info, err := os.Lstat(dir)
	return err == nil && info.IsDir() && IsOwn(dir)
}

func isWritable(dir string) bool { return unix.Access(dir, unix.W_OK) == nil }
