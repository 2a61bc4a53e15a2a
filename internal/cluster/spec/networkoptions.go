package spec

import (
	"fmt"
	"maps"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// HideOptions turns those options of a new network into labels, which is their stored form.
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
		warnings = sw.warnDockerNodes("neither get nor send multicast and broadcast")
	}
	if opts.DefaultRoute {
		warnings = append(warnings, sw.warnDockerNodes("do not get their default route on this network")...)
	}
	for _, v := range opts.StaticVTEPs {
		if v.Port != 0 {
			warnings = append(warnings, sw.warnDockerNodes("do not reach the VXLAN device "+v.Name+" at its own port")...)
		}
	}
	return warnings
}

// warnDockerNodes says what the tasks do on Docker's nodes, if the swarm has any.
func (sw *Swarm) warnDockerNodes(effect string) []string {
	names := sw.nodesWhere(isDocker)
	if len(names) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("tasks on %s %s: that needs ovnd instead of Docker", someNodes(names), effect)}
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
