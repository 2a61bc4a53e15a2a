package observe

import (
	"maps"
	"slices"
	"strings"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/ui"
	"github.com/ovnd/ovnd/internal/diagnose"
	"github.com/ovnd/ovnd/internal/flow/flowlog/flowrows"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/policy"
)

// maxRemedies limits the commands that the page shows for one edge.
const maxRemedies = 5

// addRules adds the stacks and rules of services to a graph, and to each denied edge what would allow it.
func addRules(g *ui.Graph, services []swarm.Service) {
	byName := make(map[string]*swarm.Service)
	for i := range services {
		byName[services[i].Spec.Name] = &services[i]
	}
	for i := range g.Parties {
		p := &g.Parties[i]
		if s := byName[p.Name]; s != nil && p.Kind == types.FlowService {
			p.Stack, p.Rules = s.Spec.Labels[policy.LabelStack], ruleTexts(s.Spec.Labels)
			if e := policy.EgressOf(s.Spec.Labels); e.Limited {
				p.Egress = label.Egress.Key + "=" + strings.Join(e.Entries(), ", ")
			}
		}
	}
	rules := policy.New(stateOf(services))
	for i := range g.Edges {
		g.Edges[i].Remedies = remediesOf(rules, g.Edges[i].Flows)
	}
}

// ruleTexts returns a line for each of a service's rules, sorted.
func ruleTexts(labels map[string]string) string {
	rules := policy.Labels(labels)
	lines := make([]string, 0, len(rules))
	for _, key := range slices.Sorted(maps.Keys(rules)) {
		lines = append(lines, key+"="+strings.Join(strings.Fields(rules[key]), " "))
	}
	return strings.Join(lines, "\n")
}

// remediesOf returns the commands that allow those of some flows which the rules deny now.
func remediesOf(rules *policy.Policy, flows []ui.Flow) (remedies []string) {
	for _, f := range flows {
		denied := f.Verdict == types.VerdictDenied || f.WouldDeny
		if denied && len(remedies) < maxRemedies {
			remedies = append(remedies, hostRemedy(rules, &f.Flow)...)
		}
		if !denied || f.ToKind != types.FlowService || f.Port == 0 {
			continue
		}
		protocol := diagnose.ProtocolOf(f.Proto)
		for _, source := range f.Sources {
			if rules.Denies(f.To, source, protocol, f.Port) && len(remedies) < maxRemedies {
				remedies = append(remedies, rules.CommandToAllow(f.To, source, protocol, f.Port))
			}
		}
	}
	return slices.Compact(remedies)
}

// hostRemedy returns the command that allows a flow to the outside, if the client's list lacks its host now.
func hostRemedy(rules *policy.Policy, f *types.Flow) []string {
	list, _ := rules.HostsOf(f.From)
	entries := policy.EntriesFor(list.Lacking(flowrows.Needs(f)))
	if list == nil || len(entries) == 0 || f.Probe {
		return nil
	}
	return []string{rules.Named(f.From).Egress.CommandToAllowHosts(f.From, entries)}
}
