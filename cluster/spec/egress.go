package spec

import (
	"fmt"

	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/cluster/internal/inspect"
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
	const label = policy.LabelEgress
	var p problems
	p.add(errdefs.InvalidParameter(policy.CheckEgress(s.Annotations.Labels)))
	c := s.Task.GetContainer()
	if policy.EgressOf(c.Labels).Limited {
		p.add(invalid("label %s is on the containers, where it limits nothing: set it on the service, with --label or under deploy.labels", label))
	}
	switch {
	case !policy.EgressOf(s.Annotations.Labels).Limited:
	case forOthers(s):
		p.add(invalid("Docker's nodes cannot enforce the label %s: remove it, or the constraint engine.labels.%s!=true", label, LabelOvnd))
	case isOnHost(s, networks):
		p.add(invalid("label %s cannot be enforced on the machine's network: remove it, or --network host", label))
	case IsSidecar(c.Image):
		p.add(invalid("label %s cannot be enforced for a sidecar, whose application has its own default route: remove it", label))
	}
	return p.err()
}

// warnEgress names the nodes that cannot enforce a service's list of allowed hosts, or cannot read it.
func warnEgress(sw *Swarm, s *swarmapi.ServiceSpec) (warnings []string) {
	egress, name := policy.EgressOf(s.Annotations.Labels), s.Annotations.Name
	if !egress.Limited {
		return nil
	}
	hasAnyPublic := egress.HasAnyPublic()
	nodes, _ := sw.Nodes() // without them there is no warning
	var unable, old []string
	for _, n := range nodes {
		enforces := inspect.EngineLabel(n, policy.LabelEgress)
		readsAnyPublic := inspect.EngineLabel(n, policy.EngineLabelAnyPublic)
		switch {
		case n.Description == nil:
		case enforces != "true":
			unable = append(unable, Hostname(n))
		case hasAnyPublic && readsAnyPublic != "true":
			old = append(old, Hostname(n))
		}
	}
	if len(unable) > 0 && egress.Enforced() {
		warnings = append(warnings, fmt.Sprintf("%s cannot enforce the label %s, so tasks of service %s do not run there: upgrade ovnd there", someNodes(unable), policy.LabelEgress, name))
	}
	if len(old) > 0 {
		effect := fmt.Sprintf("tasks of service %s do not run there", name)
		if egress.Audited {
			effect = fmt.Sprintf("the audit of service %s there reports public hosts too", name)
		}
		warnings = append(warnings, fmt.Sprintf("%s cannot read the entry * of the label %s, so %s: upgrade ovnd there", someNodes(old), policy.LabelEgress, effect))
	}
	return warnings
}
