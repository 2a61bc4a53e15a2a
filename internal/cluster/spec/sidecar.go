package spec

import (
	"fmt"
	"slices"

	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy"
)

// sidecarPorts returns the ports that a sidecar service declares.
func sidecarPorts(s *swarmapi.ServiceSpec) ([]directory.Port, error) {
	var published []directory.Port
	if s.Endpoint != nil {
		for _, p := range s.Endpoint.Ports {
			published = append(published, directory.Port{Protocol: directory.Protocol(p.Protocol), Target: uint16(p.TargetPort)}) //nolint:gosec // checked elsewhere
		}
	}
	return model.SidecarPorts(s.Task.GetContainer().Env, published)
}

// checkSidecar refuses a sidecar service whose ports are invalid.
func checkSidecar(s *swarmapi.ServiceSpec) error {
	if !IsSidecar(s.Task.GetContainer().Image) {
		return nil
	}
	_, err := sidecarPorts(s)
	return errdefs.InvalidParameter(err)
}

// warnSidecar names the rules of a sidecar service that open none of its ports.
func warnSidecar(s *swarmapi.ServiceSpec) (warnings []string) {
	if !IsSidecar(s.Task.GetContainer().Image) {
		return nil
	}
	ports, _ := sidecarPorts(s)                         // checkSidecar has passed
	rules, _ := policy.ParseRules(s.Annotations.Labels) // and so has checkRules
	for _, r := range rules {
		opens := func(p directory.Port) bool { return r.Ports.Contains(p.Protocol.Number(), p.Target) }
		// Without declared ports, each sidecar names its own.
		if len(ports) > 0 && !slices.ContainsFunc(ports, opens) {
			warnings = append(warnings, fmt.Sprintf("label %s allows a port that the sidecars of %s do not serve: declare it in the service's variable PORTS, as in --env PORTS=9090,8125/udp",
				r.Key, s.Annotations.Name))
		}
	}
	return warnings
}
