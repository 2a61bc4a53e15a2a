//go:build !linux

package statedir

import (
	"os"
	"path/filepath"
	"runtime"
)

// Default returns the state directory of this user's daemon: below ~/Library/Application Support
// on macOS, and below %LocalAppData% on Windows, which does not roam to other machines. It is empty if
// the environment names no such directory.
func Default() string {
	find := os.UserConfigDir
	if runtime.GOOS == "windows" {
		find = os.UserCacheDir
	}
	dir, err := find()
	if err != nil {
		return ""
	}
	return filepath.Join(dir, "ovnd")
}

func defaultRuntimeDir(string) string { return "" }

// Tighten changes nothing: only the volumes of Kubernetes need it.
func (Paths) Tighten() (changed bool) { return false }
