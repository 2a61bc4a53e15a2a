package container

import "github.com/ovnd/ovnd/internal/layers"

// A Step has what only the root of a build step has.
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
