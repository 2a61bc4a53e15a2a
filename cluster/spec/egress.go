package spec

import (
	"fmt"

	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/model/policy"
)

func limitsEgress(s *swarmapi.ServiceSpec) bool {
	return policy.EgressOfService(s.Annotations.Labels).Enforced()
}

// checkEgress refuses a list of allowed hosts that is invalid, or cannot hold.
func checkEgress(s *swarmapi.ServiceSpec, networks []*swarmapi.Network) error {
	const label = policy.LabelEgress
	var p problems
	p.add(errdefs.InvalidParameter(policy.CheckEgress(s.Annotations.Labels)))
	c := s.Task.GetContainer()
	if policy.EgressOfContainer(c.Labels).Limited {
		p.add(invalid("label %s is on the containers, where it limits nothing: give it to the service, by --label or below deploy.labels", label))
	}
	switch {
	case !policy.EgressOfService(s.Annotations.Labels).Limited:
	case forOthers(s):
		p.add(invalid("Docker's nodes cannot enforce the label %s: remove it, or the constraint engine.labels.%s!=true", label, LabelOvnd))
	case isOnHost(s, networks):
		p.add(invalid("label %s cannot hold on the machine's network: remove it, or --network host", label))
	case IsSidecar(c.Image):
		p.add(invalid("label %s cannot hold for a sidecar, whose application has its own way out: remove it", label))
	}
	return p.err()
}

// warnEgress names the nodes that cannot enforce a service's list of allowed hosts.
func warnEgress(sw *Swarm, s *swarmapi.ServiceSpec) []string {
	if !limitsEgress(s) {
		return nil
	}
	nodes, _ := sw.Nodes() // without them there is no warning
	var unable []string
	for _, n := range nodes {
		if value, _ := engineLabel(n, policy.LabelEgress); value != "true" && n.Description != nil {
			unable = append(unable, Hostname(n))
		}
	}
	if len(unable) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("%s cannot enforce the label %s, so tasks of service %s do not run there: upgrade ovnd there", someNodes(unable), policy.LabelEgress, s.Annotations.Name)}
}
