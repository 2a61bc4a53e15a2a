package spec

import (
	"maps"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/policy"
)

// ClosedFirst returns a spec to store before s, or nil. An update that fails may roll itself back to the spec before it.
// If the update brings a service's first rules or allowlist, that spec has to have them too, or the rollback would open
// the service again.
func ClosedFirst(s *swarmapi.ServiceSpec, current *swarmapi.Service) *swarmapi.ServiceSpec {
	gainsRules := hasRules(s) && !hasRules(&current.Spec)
	gainsList := limitsEgress(s) && !limitsEgress(&current.Spec)
	if !gainsRules && !gainsList || !mayRollBack(s, &current.Spec) {
		return nil
	}
	wasAudited := label.Audit.Of(current.Spec.Annotations.Labels)
	isTaken := func(key string) bool {
		switch policy.Subject(key) {
		case "":
			return key == label.Audit.Key
		case label.Egress.Key:
			return gainsList || wasAudited
		}
		return gainsRules || wasAudited
	}
	first := current.Spec.Copy()
	labels := with(first.Annotations.Labels, label.Deployed, s.Annotations.Labels[label.Deployed])
	maps.DeleteFunc(labels, func(key, value string) bool { return isTaken(key) || key == label.Deployed && value == "" })
	for key, value := range s.Annotations.Labels {
		if isTaken(key) {
			labels[key] = value
		}
	}
	first.Annotations.Labels = labels
	constrain(first, current)
	return first
}
