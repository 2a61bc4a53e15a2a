package workload

import (
	"slices"
	"strings"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// namingLocked returns when the own names of a service's task resolve, and its host name if that is a lasting one.
func (t *Task) namingLocked(b *serviceBinding) (_ directory.Naming, hostname string) {
	switch {
	case b.StableSlots && strings.Contains(t.box.Hostname, t.spec.ID):
		return directory.NamedAlways, ""
	case b.StableSlots:
		return directory.NamedAlways, t.box.Hostname
	case t.state.wasReady():
		return directory.NamedWhenReady, ""
	}
	if _, check := t.healthCheckLocked(); check == nil || slices.Contains(b.Aliases, directory.AliasEarly) {
		return directory.NamedEarly, ""
	}
	return directory.NamedWhenReady, ""
}
