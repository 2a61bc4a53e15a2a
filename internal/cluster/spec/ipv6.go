package spec

import (
	"fmt"

	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/policy"
)

// checkIPv6 refuses unknown values of the label ovnd.ipv6.
func checkIPv6(s *swarmapi.ServiceSpec) error {
	_, err := policy.AllowsIPv6(s.Annotations.Labels)
	return errdefs.InvalidParameter(err)
}

// warnIPv6 says where the label ovnd.ipv6 has no effect, if a request adds, changes or removes it. current is nil
// for a new service.
func warnIPv6(sw *Swarm, s, current *swarmapi.ServiceSpec) []string {
	const label = policy.LabelIPv6
	value, was := s.Annotations.Labels[label], ""
	if current != nil {
		was = current.Annotations.Labels[label]
	}
	if value == was {
		return nil
	}
	warnings := sw.warnDockerNodes("ignore the label " + label)
	on, _ := policy.AllowsIPv6(s.Annotations.Labels) // checkIPv6 reports the error
	networks, _ := sw.Networks()                     // without them there is no warning
	switch {
	case value == "":
	case isOnHost(s, networks), IsSidecar(s.Task.GetContainer().Image):
		warnings = append(warnings, fmt.Sprintf("label %s has no effect, because service %s has no network namespace of its own", label, s.Annotations.Name))
	case on:
		warnings = append(warnings, fmt.Sprintf(`label %s=%s is the default, and has no effect on a node that has IPv6 off: "ovnd up --ipv6" turns it on there`, label, value))
	}
	return warnings
}
