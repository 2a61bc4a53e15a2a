package spec

import (
	"fmt"
	"maps"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/proc/buildinfo"
)

// HideOptions turns those options of a new network into labels that older nodes would refuse.
func HideOptions(s *swarmapi.NetworkSpec) {
	for option, value := range s.DriverConfig.Options {
		if label, ok := directory.LabelOf(option, value); ok {
			s.DriverConfig.Options = without(s.DriverConfig.Options, option)
			s.Annotations.Labels = with(s.Annotations.Labels, label, value)
		}
	}
}

// ShowOptions reverses [HideOptions] for an allocated network. It does not change n.
func ShowOptions(n *swarmapi.Network) *swarmapi.Network {
	for label, value := range n.Spec.Annotations.Labels {
		if option, ok := directory.OptionOf(label); ok && n.DriverState != nil {
			n = n.Copy()
			delete(n.Spec.Annotations.Labels, label)
			n.DriverState.Options = with(n.DriverState.Options, option, value)
		}
	}
	return n
}

// WarnOptions returns a warning for each option of a new network that some nodes of the swarm lack.
func (sw *Swarm) WarnOptions(options map[string]string) (warnings []string) {
	opts, _ := directory.ParseOptions(options)
	if opts.Multicast {
		warnings = sw.warnOlderThan(7, "neither get nor send multicast and broadcast")
	}
	if opts.DefaultRoute {
		warnings = append(warnings, sw.warnOlderThan(8, "do not get their default route on this network")...)
	}
	for _, v := range opts.StaticVTEPs {
		if v.Port != 0 {
			warnings = append(warnings, sw.warnOlderThan(9, "do not reach the VXLAN device "+v.Name+" at its own port")...)
		}
	}
	return warnings
}

// warnOlderThan says what the tasks do on Docker's nodes, and on those before version 0.minor.
func (sw *Swarm) warnOlderThan(minor int, effect string) []string {
	names := sw.nodesBefore(minor)
	if len(names) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("tasks on %s %s: that needs ovnd 0.%d or later", someNodes(names), effect, minor)}
}

// nodesBefore names the nodes of Docker, and those of ovnd before version 0.minor.
func (sw *Swarm) nodesBefore(minor int) []string {
	return sw.nodesWhere(func(n *swarmapi.Node) bool {
		return !isOvnd(n) || buildinfo.IsBefore(n.Description.Engine.EngineVersion, minor)
	})
}

// nodesWhere names the nodes that have described themselves, and match.
func (sw *Swarm) nodesWhere(match func(*swarmapi.Node) bool) []string {
	nodes, _ := sw.Nodes() // without them there is no warning
	return namesWhere(nodes, match)
}

func namesWhere(nodes []*swarmapi.Node, match func(*swarmapi.Node) bool) (names []string) {
	for _, n := range nodes {
		if n.Description != nil && match(n) {
			names = append(names, Hostname(n))
		}
	}
	return names
}

func with(m map[string]string, key, value string) map[string]string {
	out := make(map[string]string, len(m)+1)
	maps.Copy(out, m)
	out[key] = value
	return out
}

func without(m map[string]string, key string) map[string]string {
	out := maps.Clone(m)
	delete(out, key)
	return out
}
