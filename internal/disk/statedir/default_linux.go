package statedir

import (
	"os"
	"path/filepath"
	"strconv"
	"syscall"
)

// Default returns the state directory of this user's default node (XDG Base
// Directory Specification; root: /var/lib/ovnd).
func Default() string {
	if os.Geteuid() == 0 {
		return "/var/lib/ovnd"
	}
	if dir := os.Getenv("XDG_STATE_HOME"); filepath.IsAbs(dir) {
		return filepath.Join(dir, "ovnd")
	}
	home, err := os.UserHomeDir()
	if err != nil {
		return filepath.Join(os.TempDir(), "ovnd-state-"+strconv.Itoa(os.Getuid()))
	}
	return filepath.Join(home, ".local", "state", "ovnd")
}

// defaultRuntimeDir returns the directory of the default node's sockets, or "" if the system has
// none. The lock file decides if it names one: cron and su start a node without an XDG runtime directory.
func defaultRuntimeDir(stateDir string) string {
	if _, dir := (Paths{StateDir: stateDir}).readLock(); IsOwn(dir) {
		return dir
	}
	if os.Geteuid() == 0 {
		return "/run/ovnd"
	}
	// After su the variable may name another user's directory, or one that is gone.
	if dir := os.Getenv("XDG_RUNTIME_DIR"); filepath.IsAbs(dir) && IsOwn(dir) {
		return filepath.Join(dir, "ovnd")
	}
	return ""
}

// IsOwn reports whether dir is a directory of this user.
func IsOwn(dir string) bool {
	info, err := os.Stat(dir)
	if err != nil || !info.IsDir() {
		return false
	}
	st, ok := info.Sys().(*syscall.Stat_t)
	return ok && int(st.Uid) == os.Geteuid()
}

// Tighten gives mode 0700 back to directories in which this user's daemon has run, and reports whether it has changed
// one. Kubernetes opens them to the fsGroup of each new pod.
func (p Paths) Tighten() (changed bool) {
	if !IsNode(p.StateDir) {
		return false
	}
	for _, dir := range []string{p.StateDir, p.RuntimeDir} {
		info, err := os.Stat(dir)
		if err != nil || !IsOwn(dir) {
			continue
		}
		// A directory that everybody could write may have anybody's files. Prepare refuses it, also after an error here.
		if mode := info.Mode().Perm(); mode&0o077 != 0 && mode&0o002 == 0 && os.Chmod(dir, 0o700) == nil {
			changed = true
		}
	}
	return changed
}

// isPrivate reports whether dir is this user's directory, and no link to one.
func isPrivate(dir string) bool {
	info, err := os.Lstat(dir)
	return err == nil && info.IsDir() && IsOwn(dir)
}
