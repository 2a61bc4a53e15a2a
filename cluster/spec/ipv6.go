package spec

import (
	"fmt"

	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/cluster/internal/inspect"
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
	warnings := warnOldIPv6Nodes(sw)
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

// warnOldIPv6Nodes names the nodes that do not know the label ovnd.ipv6.
func warnOldIPv6Nodes(sw *Swarm) (warnings []string) {
	isOld := func(n *swarmapi.Node) bool { return inspect.EngineLabel(n, policy.EngineLabelIPv6) != "true" }
	old := sw.nodesWhere(isOld)
	oldManagers := sw.nodesWhere(func(n *swarmapi.Node) bool { return isOld(n) && n.Role == swarmapi.NodeRoleManager && isOvnd(n) })
	if len(old) > 0 {
		warnings = append(warnings, fmt.Sprintf("%s cannot read the label %s, so it has no effect on tasks there: upgrade ovnd there", someNodes(old), policy.LabelIPv6))
	}
	if len(oldManagers) > 0 {
		warnings = append(warnings, fmt.Sprintf("%s cannot send the label %s to workers, so their running tasks may keep their IPv6 as it is: upgrade all managers", someNodes(oldManagers), policy.LabelIPv6))
	}
	return warnings
}
