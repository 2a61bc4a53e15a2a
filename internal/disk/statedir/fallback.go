package statedir

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
)

// An ephemeral guest keeps no state, but it needs a directory for its lock and its socket. In a container the state
// directory may be read-only, or belong to another user. The guest then takes a fallback. Its name follows from the user
// and the state directory, so that `ovnd health` in the same container finds it without being told.

// fallbacks returns the directories that can stand in for the state directory. Every container can write to /dev/shm.
func (p Paths) fallbacks() (list []Paths) {
	sum := sha256.Sum256([]byte(p.StateDir))
	name := fmt.Sprintf("ovnd-guest-%d-%x", os.Geteuid(), sum[:4])
	for _, parent := range []string{"/dev/shm", os.TempDir()} {
		if info, err := os.Stat(parent); err == nil && info.IsDir() {
			dir := filepath.Join(parent, name)
			list = append(list, pathsIn(dir, filepath.Join(dir, "run")))
		}
	}
	return list
}

// OrFallback returns p if this user can use its directories, and otherwise a fallback, with the reason. If there is
// none, it returns p, whose use reports the error.
func (p Paths) OrFallback() (usable Paths, reason error) {
	reason = p.checkUsable()
	if reason == nil {
		return p, nil
	}
	for _, fallback := range p.fallbacks() {
		if fallback.checkUsable() == nil {
			return fallback, reason
		}
	}
	return p, nil
}

func (p Paths) checkUsable() error {
	if err := p.Prepare(); err != nil {
		return err
	}
	probe, err := os.CreateTemp(p.StateDir, ".probe-")
	if err != nil {
		return err
	}
	_ = probe.Close() // it is empty
	return os.Remove(probe.Name())
}

// OrRunningFallback returns the fallback of p if a guest of this user runs there, and otherwise p.
func (p Paths) OrRunningFallback() Paths {
	for _, fallback := range p.fallbacks() {
		// Anybody can create such a directory, and would then get this user's commands.
		if _, running := fallback.Running(); running && isPrivate(fallback.StateDir) {
			return fallback
		}
	}
	return p
}
