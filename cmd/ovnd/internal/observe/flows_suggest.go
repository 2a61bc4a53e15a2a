package observe

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/moby/moby/client"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/policy"
)

// printSuggestion prints the rules that would allow the flows of a report.
func (f *flowsCall) printSuggestion(ctx context.Context, report types.FlowReport) error {
	if !report.Swarm {
		return errors.New("--suggest needs the flows of the whole swarm: run it without --local, on a manager that has a leader")
	}
	docker, err := f.c.Docker()
	if err != nil {
		return err
	}
	list, err := docker.ServiceList(ctx, client.ServiceListOptions{})
	if err != nil {
		return err
	}
	s := suggestion{services: make(map[string]*policy.Service)}
	for _, service := range list.Items {
		s.services[service.Spec.Name] = policy.NewService(service.Spec.Name, service.Spec.Labels)
	}
	verdict := types.VerdictOK
	if f.query.Denied {
		verdict = types.VerdictDenied
	}
	for _, flow := range report.Flows {
		if flow.Verdict == verdict {
			s.add(flow)
		}
	}
	if len(s.rules) == 0 {
		return errors.New("the log has no such connection to a service that exists: let the services run for a while, or choose a longer time with --since")
	}
	s.print(f.c.Out)
	if len(s.leftOut) > 0 {
		f.c.Warn([]string{`these labels deny the flows with port *, whose ports the log does not list: see the comments "Left out"`})
	}
	if f.query.From != "" || f.query.Denied {
		f.c.Warn([]string{"these labels have only some clients: add them to the others, or those are denied"})
	}
	return nil
}

// A suggestion has the rules that some flows need.
type suggestion struct {
	services map[string]*policy.Service // that exist, by name
	// rules are the sources for each port of a service, by its name.
	rules map[string]map[policy.Ports][]string
	// leftOut are the sources of the flows to a service whose ports the log has summed up.
	leftOut map[string][]string
}

func (s *suggestion) add(f types.Flow) {
	to := s.services[f.To]
	if f.ToKind != types.FlowService || to == nil {
		return
	}
	if s.rules == nil {
		s.rules = make(map[string]map[policy.Ports][]string)
		s.leftOut = make(map[string][]string)
	}
	if s.rules[f.To] == nil {
		s.rules[f.To] = make(map[policy.Ports][]string)
	}
	ports := policy.Ports{Protocol: encap.ProtocolTCP, First: f.Port, Last: f.Port}
	if f.Proto == "udp" {
		ports.Protocol = encap.ProtocolUDP
	}
	for _, source := range f.Sources {
		switch {
		case source == f.To || !isOneSource(source):
		case f.Port == 0:
			s.leftOut[f.To] = append(s.leftOut[f.To], s.shorten(source, to.Stack))
		default:
			s.rules[f.To][ports] = append(s.rules[f.To][ports], s.shorten(source, to.Stack))
		}
	}
}

// isOneSource reports whether a rule with this text allows no more than one client. Other nodes have written it.
func isOneSource(text string) bool {
	rules, err := policy.ParseRules(map[string]string{policy.LabelPrefix + "all": text})
	return err == nil && len(rules[0].Sources()) == 1 && !rules[0].Any && !strings.ContainsAny(text, "*/")
}

// shorten returns a service's name as the file of a stack has it.
func (s *suggestion) shorten(name, stack string) string {
	short, ok := strings.CutPrefix(name, stack+"_")
	if own := s.services[name]; ok && own != nil && own.Stack == stack && short != "any" && short != "nodes" {
		return short
	}
	return name
}

// print writes a document of YAML for each stack.
func (s *suggestion) print(w io.Writer) {
	names := slices.SortedFunc(maps.Keys(s.rules), func(a, b string) int {
		return cmp.Or(cmp.Compare(s.services[a].Stack, s.services[b].Stack), cmp.Compare(a, b))
	})
	for i, name := range names {
		stack := s.services[name].Stack
		if i == 0 || stack != s.services[names[i-1]].Stack {
			printStackHeader(w, stack, i > 0)
		}
		fmt.Fprintf(w, "  %s:\n    deploy:\n      labels:\n", strings.TrimPrefix(name, stack+"_"))
		printRules(w, s.rules[name], s.leftOut[name])
	}
}

func printStackHeader(w io.Writer, stack string, follows bool) {
	if follows {
		fmt.Fprintln(w, "---")
	}
	if stack == "" {
		fmt.Fprintln(w, `# Services of no stack: "ovnd service update --label-add KEY=VALUE SERVICE" sets a label.`)
	} else {
		fmt.Fprintf(w, "# Stack %q\n", stack)
	}
	fmt.Fprintln(w, "services:")
}

func printRules(w io.Writer, rules map[policy.Ports][]string, leftOut []string) {
	const indent = "        "
	switch {
	case len(rules) > 0:
	case len(leftOut) > 0:
		fmt.Fprintf(w, "%s%sall: \"\"\n", indent, policy.LabelPrefix)
	default:
		fmt.Fprintf(w, "%s%sall: \"\" # only its published ports and its own tasks were used\n", indent, policy.LabelPrefix)
	}
	for _, ports := range slices.SortedFunc(maps.Keys(rules), func(a, b policy.Ports) int {
		return cmp.Or(cmp.Compare(a.First, b.First), cmp.Compare(a.Protocol, b.Protocol))
	}) {
		fmt.Fprintf(w, "%s%s%s: %q\n", indent, policy.LabelPrefix, ports, joinSources(rules[ports]))
	}
	if len(leftOut) > 0 {
		fmt.Fprintf(w, "%s# Left out: many ports, which the log does not list, from %q. Add a rule for the ports that they need.\n",
			indent, joinSources(leftOut))
	}
}

// joinSources returns sources as a rule lists them.
func joinSources(sources []string) string {
	return strings.Join(slices.Compact(slices.Sorted(slices.Values(sources))), ", ")
}
