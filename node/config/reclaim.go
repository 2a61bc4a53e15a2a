package config

import (
	"path/filepath"
	"strings"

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
		dirs := []string{p.ephemeralDir()}
		if images := openUserDirs().lastImageDir(p); isEphemeralImageDir(images) {
			dirs = []string{images, p.ephemeralDir()} // in this order: a later call looks only for the state
		}
		if err := removeTrees(dirs...); err != nil {
			return false, err
		}
	}
	return ephemeral, clean(&Folders{Paths: p, RunDir: p.StateDir})
}

// isEphemeralImageDir reports whether dir is this user's, and has the name of an ephemeral node's directory below
// Config.ImageDir. A damaged list of nodes may name any directory.
func isEphemeralImageDir(dir string) bool {
	name := filepath.Base(dir)
	return filepath.IsAbs(dir) && strings.HasPrefix(name, imageDirPrefix) && strings.HasSuffix(name, ephemeralSuffix) && statedir.IsOwn(dir)
}
