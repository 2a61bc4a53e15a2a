package overlay

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/internal/cluster"
)

// NameWarnings returns a warning for each of a sandbox's names that a service has on a network. A
// worker knows the services only of networks that it has joined. replace is as in [AttachRequest].
func (o *Overlay) NameWarnings(networkID, networkName string, names []string, replace string) (warnings []string) {
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		if name != "" && name != replace && o.HasServiceName(networkID, name) {
			warnings = append(warnings, fmt.Sprintf(
				`a service on network %s has the name %q too, so clients may reach either: choose another name, or take the service's place with "ovnd run --replace"`,
				networkName, name))
		}
	}
	return warnings
}

// HasServiceName reports whether a service has this name or alias on a network.
func (o *Overlay) HasServiceName(networkID, name string) bool {
	same := func(other string) bool { return strings.EqualFold(other, name) }
	if all := o.allServices.Load(); all != nil && slices.ContainsFunc(*all, func(s cluster.ServiceNames) bool {
		aliases, on := s.Networks[networkID]
		if !on {
			return false
		}
		return same(s.Name) || slices.ContainsFunc(aliases, same)
	}) {
		return true
	}
	snap := o.Store.Load(networkID)
	if snap == nil {
		return false
	}
	for s := range snap.Services.Values() {
		if same(s.Name) || slices.ContainsFunc(s.Aliases, same) {
			return true
		}
	}
	_, published := snap.ServiceNames[strings.ToLower(name)]
	return published
}
