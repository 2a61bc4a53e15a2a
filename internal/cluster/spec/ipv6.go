package spec

import (
	"fmt"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/label"
)

// warnIPv6 says where the label ovnd.ipv6 has no effect, if a request adds, changes or removes it. current is nil
// for a new service.
func warnIPv6(sw *Swarm, s, current *swarmapi.ServiceSpec) []string {
	value, was := s.Annotations.Labels[label.IPv6.Key], ""
	if current != nil {
		was = current.Annotations.Labels[label.IPv6.Key]
	}
	if value == was {
		return nil
	}
	warnings := sw.warnDockerNodes("ignore the label " + label.IPv6.Key)
	networks, _ := sw.Networks() // without them there is no warning
	switch {
	case value == "":
	case isOnHost(s, networks), IsSidecar(s.Task.GetContainer().Image):
		warnings = append(warnings, fmt.Sprintf("label %s has no effect, because service %s has no network namespace of its own", label.IPv6, s.Annotations.Name))
	case label.IPv6.Of(s.Annotations.Labels):
		warnings = append(warnings, fmt.Sprintf(`label %s=%s is the default, and has no effect on a node that has IPv6 off: "ovnd up --ipv6" turns it on there`, label.IPv6, value))
	}
	return warnings
}
