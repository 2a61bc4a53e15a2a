package container

import (
	"github.com/ovnd/ovnd/internal/image/layers"
	"github.com/ovnd/ovnd/internal/image/owners"
)

// A Step has the further settings of a build step's root.
type Step struct {
	// Sources are mounted first, so that the sources of Mounts can be in them.
	Sources []layers.Stack
}

// mountSources does nothing if s is nil.
func (s *Step) mountSources() error {
	if s == nil {
		return nil
	}
	for _, source := range s.Sources {
		if err := source.Mount(); err != nil {
			return err
		}
	}
	return nil
}

// ShowsOwners reports whether files show their emulated owners, if the container has one user ID.
func (r *Root) ShowsOwners() bool { return r.Step != nil || r.Users == owners.EmulateAll }
