package model

import (
	"maps"
	"path"
	"slices"
	"strings"
)

// stackLabel is on the volumes that a stack file defines, but not on its external ones.
const stackLabel = "com.docker.stack.namespace"

// Prescribes reports whether a mount says which options its volume must have. A mount without options takes any
// volume, unless a stack file defines that volume. n may be nil.
func (n *NewVolume) Prescribes() bool {
	return n != nil && (len(n.Options) > 0 || n.Labels[stackLabel] != "")
}

// Refuses reports whether a mount prescribes other options than those of an existing volume. n may be nil.
func (n *NewVolume) Refuses(options map[string]string) bool {
	return n.Prescribes() && VolumeOptionsText(n.Options) != VolumeOptionsText(options)
}

// VolumeOptionsText returns the options of a volume for a message. An empty value counts as no option.
func VolumeOptionsText(options map[string]string) string {
	var list []string
	for _, name := range slices.Sorted(maps.Keys(options)) {
		if options[name] != "" {
			list = append(list, name+"="+options[name])
		}
	}
	if len(list) == 0 {
		return "no options"
	}
	return "the options " + strings.Join(list, " ")
}

// VolumeClaims has the names of the volumes that each service mounts, as patterns of [path.Match]. It has an entry for
// each service of the swarm, by name.
type VolumeClaims map[string][]string

// Services returns the sorted names of the services that would use a volume if they had a task on its node.
func (c VolumeClaims) Services(volume string) (services []string) {
	matches := func(pattern string) bool {
		ok, _ := path.Match(pattern, volume) // an invalid pattern is no valid name either
		return ok
	}
	for service, patterns := range c {
		if slices.ContainsFunc(patterns, matches) {
			services = append(services, service)
		}
	}
	slices.Sort(services)
	return services
}

// Names returns the sorted names that are not patterns.
func (c VolumeClaims) Names() []string {
	names := slices.Concat(slices.Collect(maps.Values(c))...)
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return !IsVolumeName(name) })
}
