package spec

import (
	"maps"

	swarmapi "github.com/moby/swarmkit/v2/api"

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
