package statedir

import (
	"os"
	"path/filepath"
)

// Default returns the state directory of this user's default node (XDG Base
// Directory Specification; root: /var/lib/ovnd). A user who cannot create it in the home directory gets a temporary one.
func Default() string {
	if os.Geteuid() == 0 {
		return "/var/lib/ovnd"
	}
	if dir := os.Getenv("XDG_STATE_HOME"); filepath.IsAbs(dir) {
		return filepath.Join(dir, "ovnd")
	}
	home, err := os.UserHomeDir()
	dir := filepath.Join(home, ".local", "state", "ovnd")
	if near := NearestDir(dir); err != nil || near != dir && !isWritable(near) {
		return TemporaryDefault()
	}
	return dir
}

// NearestDir returns dir, or the last directory on the way to it that exists.
func NearestDir(dir string) string {
	if _, err := os.Lstat(dir); err == nil || dir == filepath.Dir(dir) {
		return dir
	}
	return NearestDir(filepath.Dir(dir))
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
