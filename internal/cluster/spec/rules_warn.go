package spec

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/cluster/inspect"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/policy"
)

func policyOf(s *swarmapi.ServiceSpec) *policy.Service {
	return policy.NewService(s.Annotations.Name, s.Annotations.Labels)
}

// warnLabels returns the warnings about the labels that a request adds, changes or removes.
func (m *Manager) warnLabels(sw *Swarm, s *swarmapi.ServiceSpec, req Request) (warnings []string) {
	if req.Current == nil {
		return slices.Concat(ineffectiveLabels(s), warnIPv6(sw, s, nil), warnBalance(sw, s, nil), warnClientAddress(sw, s),
			warnPublished(sw, s, nil), m.warnRules(sw, s), warnEgress(sw, s), warnSlots(sw, s, nil), warnDrainDelay(sw, s, nil))
	}
	current := &req.Current.Spec
	if req.Rollback && req.Current.PreviousSpec != nil {
		s = req.Current.PreviousSpec
	}
	known := append(ineffectiveLabels(current), warnClientAddress(sw, current)...)
	warnings = slices.DeleteFunc(append(ineffectiveLabels(s), warnClientAddress(sw, s)...), func(text string) bool { return slices.Contains(known, text) })
	warnings = slices.Concat(warnings, warnIPv6(sw, s, current), warnBalance(sw, s, current), warnSlots(sw, s, current),
		warnDrainDelay(sw, s, current))
	before, after := policyOf(current), policyOf(s)
	sameRules := reflect.DeepEqual(before, after)
	if !sameRules || !slices.Equal(ruledPorts(sw, s), ruledPorts(sw, current)) {
		warnings = append(warnings, warnPublished(sw, s, current)...)
	}
	if sameRules {
		return warnings
	}
	warnings = slices.Concat(warnings, policy.Losses(before, after), m.warnRules(sw, s), warnEgress(sw, s))
	if !req.Rollback && mayRollBack(s, current) {
		for _, text := range policy.Losses(after, policyOf(cmp.Or(ClosedFirst(s, req.Current), current))) {
			warnings = append(warnings, "if this update fails and rolls back, "+text+"; to prevent that, set rules in an earlier update")
		}
	}
	return warnings
}

// mayRollBack reports whether an update replaces tasks, and undoes itself if they fail.
func mayRollBack(s, current *swarmapi.ServiceSpec) bool {
	return inspect.ReplacesTasks(s, current) && s.Update != nil && s.Update.FailureAction == swarmapi.UpdateConfig_ROLLBACK
}

// ineffectiveLabels names the labels of a service that do not do what they seem to.
func ineffectiveLabels(s *swarmapi.ServiceSpec) (texts []string) {
	labels := s.Annotations.Labels
	own := policy.Labels(labels)
	if label.Audit.Of(labels) && len(own) == 0 && !policy.EgressOf(labels).Limited {
		texts = append(texts, fmt.Sprintf(`label %s has no effect without rules: "ovnd flows --suggest" prints some`, label.Audit))
	}
	for _, key := range []string{label.VIP.Key, label.Balance.Key} {
		if _, asked := labels[key]; asked && s.Endpoint != nil && s.Endpoint.Mode == swarmapi.ResolutionModeDNSRoundRobin {
			texts = append(texts, fmt.Sprintf("label %s has no effect, because a service in endpoint mode dnsrr has no VIP", key))
		}
	}
	rules, _ := policy.ParseRules(own) // checkRules reports the error
	for i, r := range rules {
		if j := slices.IndexFunc(rules[:i], func(other policy.Rule) bool { return other.Ports == r.Ports }); j >= 0 {
			texts = append(texts, fmt.Sprintf("labels %s and %s are for the same ports, so the sources of both may connect: keep one of the labels", rules[j].Key, r.Key))
		}
	}
	return texts
}

// warnRules returns the warnings for new or changed rules.
func (m *Manager) warnRules(sw *Swarm, s *swarmapi.ServiceSpec) (warnings []string) {
	own := policyOf(s)
	if len(own.Rules()) == 0 {
		return nil
	}
	if services, err := sw.Services(); err == nil {
		state := policy.State{Services: map[string]*policy.Service{"": own}}
		for _, other := range services {
			if other.Spec.Task.GetContainer() != nil {
				state.Services[other.ID] = policyOf(&other.Spec)
			}
		}
		warnings = policy.New(state).Warnings(own, m.InvitationNames())
	}
	return append(warnings, warnUnenforced(sw, own)...)
}

// warnUnenforced names the nodes that cannot enforce a service's rules.
func warnUnenforced(sw *Swarm, s *policy.Service) []string {
	unable := sw.nodesWhere(isDocker)
	if len(unable) == 0 || len(s.Labels) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("%s cannot enforce rules: tasks of service %s do not run there, and the service refuses connections from the load balancers there; "+
		"run ovnd instead of Docker there, or let clients there use the name tasks.%[2]s", someNodes(unable), s.Name)}
}
