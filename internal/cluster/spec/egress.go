package spec

import (
	"fmt"

	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/policy"
)

func limitsEgress(s *swarmapi.ServiceSpec) bool {
	return policy.EgressOf(s.Annotations.Labels).Enforced()
}

func limitsEgressToPublic(s *swarmapi.ServiceSpec) bool {
	return limitsEgress(s) && policy.EgressOf(s.Annotations.Labels).HasAnyPublic()
}

// checkEgress refuses a list of allowed hosts that is invalid, or cannot hold.
func checkEgress(s *swarmapi.ServiceSpec, networks []*swarmapi.Network) error {
	var p problems
	p.add(errdefs.InvalidParameter(policy.CheckEgress(s.Annotations.Labels)))
	c := s.Task.GetContainer()
	if policy.EgressOf(c.Labels).Limited {
		p.add(invalid("label %s is on the containers, where it limits nothing: set it on the service, with --label or under deploy.labels", label.Egress))
	}
	switch {
	case !policy.EgressOf(s.Annotations.Labels).Limited:
	case forOthers(s):
		p.add(invalid("Docker's nodes cannot enforce the label %s: remove it, or the constraint engine.labels.%s!=true", label.Egress, LabelOvnd))
	case isOnHost(s, networks):
		p.add(invalid("label %s cannot be enforced on the machine's network: remove it, or --network host", label.Egress))
	case IsSidecar(c.Image):
		p.add(invalid("label %s cannot be enforced for a sidecar, whose application has its own default route: remove it", label.Egress))
	}
	return p.err()
}

// warnEgress names the nodes that cannot enforce a service's list of allowed hosts.
func warnEgress(sw *Swarm, s *swarmapi.ServiceSpec) []string {
	if !policy.EgressOf(s.Annotations.Labels).Enforced() {
		return nil
	}
	unable := sw.nodesWhere(isDocker)
	if len(unable) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("%s cannot enforce the label %s, so tasks of service %s do not run there: that needs ovnd instead of Docker",
		someNodes(unable), label.Egress.Key, s.Annotations.Name)}
}
