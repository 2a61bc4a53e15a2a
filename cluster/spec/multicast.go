package spec

import (
	"maps"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/buildinfo"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// HideMulticast turns the multicast option of a new network into a label.
func HideMulticast(s *swarmapi.NetworkSpec) {
	value, ok := s.DriverConfig.Options[directory.OptionMulticast]
	if !ok {
		return
	}
	s.DriverConfig.Options = without(s.DriverConfig.Options, directory.OptionMulticast)
	s.Annotations.Labels = with(s.Annotations.Labels, directory.LabelMulticast, value)
}

// ShowMulticast reverses [HideMulticast] for an allocated network. It does not change n.
func ShowMulticast(n *swarmapi.Network) *swarmapi.Network {
	value, ok := n.Spec.Annotations.Labels[directory.LabelMulticast]
	if !ok || n.DriverState == nil {
		return n
	}
	n = n.Copy()
	delete(n.Spec.Annotations.Labels, directory.LabelMulticast)
	n.DriverState.Options = with(n.DriverState.Options, directory.OptionMulticast, value)
	return n
}

// WarnMulticast returns a warning if a new network has multicast, and some nodes of the swarm get none.
func (sw *Swarm) WarnMulticast(options map[string]string) []string {
	if opts, _ := directory.ParseOptions(options); !opts.Multicast {
		return nil
	}
	nodes, _ := sw.Nodes() // status warns too
	var names []string
	for _, n := range nodes {
		if n.Description != nil && (!isOvnd(n) || buildinfo.IsBefore(n.Description.Engine.EngineVersion, 7)) {
			names = append(names, Hostname(n))
		}
	}
	if len(names) == 0 {
		return nil
	}
	return []string{"tasks on " + someNodes(names) + " neither get nor send multicast and broadcast: that needs ovnd 0.7 or later"}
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
