package config

import (
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// Reclaim locks the directories of a node that does not run, and calls clean for them: first for those that
// a killed ephemeral node has left, if there are any. It then removes these, and reports that. It does
// nothing if no node has ever run here. The error wraps [ErrRunning] if one runs.
func (p Paths) Reclaim(clean func(*Folders) error) (ephemeral bool, err error) {
	if !statedir.IsNode(p.StateDir) {
		return false, nil
	}
	lock, err := statedir.Paths(p).Lock(ErrRunning)
	if err != nil {
		return false, err
	}
	defer lock.Close()
	if ephemeral = p.hasEphemeral(); ephemeral {
		if err := clean(&Folders{Paths: p, RunDir: p.ephemeralDir()}); err != nil {
			return false, err
		}
		if err := removeTrees(p.ephemeralDir()); err != nil {
			return false, err
		}
	}
	return ephemeral, clean(&Folders{Paths: p, RunDir: p.StateDir})
}
