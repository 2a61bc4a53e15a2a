package observe

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/dockerapi"
	"github.com/ovnd/ovnd/internal/diagnose"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/policy"
)

// services lists the swarm's services.
func (f *flowsCall) services(ctx context.Context) ([]swarm.Service, error) {
	docker, err := dockerapi.Client(f.c)
	if err != nil {
		return nil, err
	}
	list, err := docker.ServiceList(ctx, client.ServiceListOptions{})
	return list.Items, err
}

func stateOf(services []swarm.Service) policy.State {
	state := policy.State{Services: make(map[string]*policy.Service)}
	for _, s := range services {
		state.Services[s.ID] = policy.NewService(s.Spec.Name, s.Spec.Labels)
		if s.Spec.EndpointSpec != nil && len(s.Spec.EndpointSpec.Ports) > 0 {
			state.Services[s.ID].Subnets = subnetsOf(&s)
		}
	}
	return state
}

// subnetsOf returns the subnets of a service's VIPs, and never nil.
func subnetsOf(s *swarm.Service) []netip.Prefix {
	subnets := make([]netip.Prefix, len(s.Endpoint.VirtualIPs))
	for i, vip := range s.Endpoint.VirtualIPs {
		subnets[i] = vip.Addr.Masked()
	}
	return subnets
}

func publishedTargets(s *swarm.Service) (targets []policy.Ports) {
	for _, p := range cmp.Or(s.Spec.EndpointSpec, new(swarm.EndpointSpec)).Ports {
		port := uint16(p.TargetPort)
		targets = append(targets, policy.Ports{Protocol: diagnose.ProtocolOf(string(cmp.Or(p.Protocol, "tcp"))), First: port, Last: port})
	}
	slices.SortFunc(targets, comparePorts)
	return slices.Compact(targets)
}

// printSuggestion prints the rules that would allow the flows of a report.
func (f *flowsCall) printSuggestion(ctx context.Context, api *ovnd.Client, report types.FlowReport) error {
	if !report.Swarm {
		return errors.New("--suggest needs the flows of the whole swarm: run it without --local, on a manager that has a leader")
	}
	services, err := f.services(ctx)
	if err != nil {
		return err
	}
	outbound, err := f.outboundFlows(ctx, api, report)
	if err != nil {
		return err
	}
	s := newSuggestion(stateOf(services), f.query.From != "" || f.query.Denied)
	s.addHosts(outbound, f.query)
	for _, flow := range report.Flows {
		if flow.Verdict == types.VerdictOK || f.query.Denied {
			s.add(flow)
		}
	}
	if len(s.used)+len(s.hosts)+len(s.containers) == 0 {
		return errors.New("the log has no such connection to a service that exists: let the services run for a while, or choose a longer time with --since")
	}
	for _, service := range services {
		selected, _ := path.Match(strings.ToLower(cmp.Or(f.query.To, "*")), strings.ToLower(service.Spec.Name)) // else it is no name
		switch {
		case !f.canHaveRules(ctx, &service):
			delete(s.used, service.Spec.Name)
			delete(s.hosts, service.Spec.Name)
			s.warn("service %s gets no labels, because rules cannot be enforced on the host's network or on Docker's nodes", service.Spec.Name)
		case selected && !s.partial:
			s.include(service.Spec.Name)
		}
		s.published[service.Spec.Name] = publishedTargets(&service)
	}
	s.print(f.c.Out)
	f.c.Warn(s.warnings)
	return nil
}

// canHaveRules reports whether a manager would accept rules for a service.
func (f *flowsCall) canHaveRules(ctx context.Context, s *swarm.Service) bool {
	task := s.Spec.TaskTemplate
	forDocker := task.Placement != nil && slices.ContainsFunc(task.Placement.Constraints, func(c string) bool {
		return strings.ReplaceAll(c, " ", "") == "engine.labels.ovnd!=true"
	})
	docker, err := dockerapi.Client(f.c)
	if err != nil || forDocker || len(task.Networks) != 1 { // a service on the network host has no other
		return !forDocker
	}
	on, err := docker.NetworkInspect(ctx, task.Networks[0].Target, client.NetworkInspectOptions{})
	return err != nil || on.Network.Name != "host"
}

// A suggestion has the rules that some flows need.
type suggestion struct {
	swarm    *policy.Policy
	partial  bool                 // the flows are those of some clients only
	used     map[string]usedPorts // by the name of the service
	leftOut  map[string][]string  // likewise: the flows that get no rule, in words
	hosts    map[string][]string  // likewise: the entries that its list of allowed hosts lacks
	warnings []string

	published  map[string][]policy.Ports // the targets of a service's published ports, sorted
	containers map[string][]string       // the entries that they need, by their names in the log
}

func newSuggestion(state policy.State, partial bool) *suggestion {
	s := &suggestion{
		swarm: policy.New(state), partial: partial,
		used: make(map[string]usedPorts), leftOut: make(map[string][]string), hosts: make(map[string][]string),
		published: make(map[string][]policy.Ports), containers: make(map[string][]string),
	}
	if partial {
		s.warn("these labels have only some clients: add them to the existing rules, or the other clients will be denied")
	}
	return s
}

func (s *suggestion) warn(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(s.warnings, text) {
		s.warnings = append(s.warnings, text)
	}
}

// include makes a service get labels, even if nobody has called it.
func (s *suggestion) include(service string) {
	if s.used[service] == nil {
		s.used[service] = make(usedPorts)
	}
}

func (s *suggestion) add(f types.Flow) {
	to := s.swarm.Named(f.To)
	if f.ToKind != types.FlowService || to == nil || f.Probe {
		return
	}
	s.include(to.Name)
	switch {
	case f.OpenerUnknown:
		s.leaveOut(to.Name, "%q at port %s, because the log does not know who opened the connection", f.From, f.PortText())
	case len(f.Sources) == 0 && f.FromKind != types.FlowOutside:
		s.leaveOut(to.Name, "%q at port %s, because only the client's own node knows who the client is", f.From, f.PortText())
	}
	for _, source := range f.Sources {
		if source != policy.SourceOfService(to.Name) && isOneSource(source) {
			use := portUse{s.swarm.Spell(to.Stack, source), diagnose.ProtocolOf(f.Proto)}
			s.used[to.Name][use] = append(s.used[to.Name][use], f.Port)
		}
	}
}

func (s *suggestion) leaveOut(service, format string, args ...any) {
	s.leftOut[service] = append(s.leftOut[service], fmt.Sprintf(format, args...))
	s.warn(`these labels may deny some clients that were seen: see the comments "Left out"`)
}

// isOneSource reports whether a rule with this text allows no more than one client. Other nodes have written it.
func isOneSource(text string) bool {
	rules, err := policy.ParseRules(map[string]string{label.Allow.Key + "all": text})
	return err == nil && len(rules[0].Sources()) == 1 && !rules[0].Any && !rules[0].Outside && !strings.ContainsAny(text, "*/")
}

// print writes a document of YAML for each stack.
func (s *suggestion) print(w io.Writer) {
	services := make([]*policy.Service, 0, len(s.used))
	for name := range s.used {
		services = append(services, s.swarm.Named(name))
	}
	for name := range s.hosts {
		if s.used[name] == nil {
			services = append(services, s.swarm.Named(name))
		}
	}
	slices.SortFunc(services, func(a, b *policy.Service) int {
		const last = "\xff" // services of no stack: "stack deploy" reads only the first document
		return cmp.Or(cmp.Compare(cmp.Or(a.Stack, last), cmp.Or(b.Stack, last)), cmp.Compare(a.Name, b.Name))
	})
	for i, service := range services {
		if i == 0 || service.Stack != services[i-1].Stack {
			printStackHeader(w, service.Stack, i > 0)
		}
		fmt.Fprintf(w, "  %s:\n    deploy:\n      labels:\n", yamlKey(service.ShortName()))
		for _, line := range s.labelLines(service) {
			fmt.Fprintln(w, "        "+line)
		}
	}
	s.printContainers(w)
}

// notPlainRE matches the names that YAML may read as a number, a Boolean or null.
var notPlainRE = regexp.MustCompile(`(?i)^([^a-z].*|y|n|yes|no|on|off|true|false|null)$`)

func yamlKey(name string) string {
	if notPlainRE.MatchString(name) {
		return strconv.Quote(name)
	}
	return name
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

// labelLines returns the labels of a service, with comments.
func (s *suggestion) labelLines(service *policy.Service) (lines []string) {
	if s.used[service.Name] != nil {
		lines = s.ruleLines(service)
	}
	if len(s.hosts[service.Name]) > 0 {
		lines = append(lines, s.egressLine(service))
	}
	for _, text := range slices.Compact(slices.Sorted(slices.Values(s.leftOut[service.Name]))) {
		lines = append(lines, "# Left out: "+text)
	}
	return lines
}

// ruleLines returns the labels ovnd.allow.* of a service.
func (s *suggestion) ruleLines(service *policy.Service) (lines []string) {
	used, labels := s.used[service.Name], make(map[string]string)
	set := func(key, sources, comment string) {
		labels[key] = sources
		lines = append(lines, fmt.Sprintf("%s: %q%s", key, sources, comment))
	}
	rules := used.rules()
	current, _ := policy.ParseRules(service.Rules()) // an invalid rule allows nothing
	for _, r := range current {                      // without their outside addresses, published ports would be open
		for _, prefix := range service.Outside(&r) {
			if !r.Any {
				rules[r.Ports] = append(slices.Clip(rules[r.Ports]), prefix.String())
			}
		}
	}
	for _, ports := range openRanges(service, current, s.published[service.Name]) {
		rules[ports] = append(slices.Clip(rules[ports]), policy.SourceOutside)
	}
	for _, ports := range slices.SortedFunc(maps.Keys(rules), comparePorts) {
		comment := ""
		switch {
		case slices.Contains(rules[ports], policy.SourceOutside):
			comment = " # published to everybody: to limit it, write addresses instead of outside"
		case ports.First != ports.Last:
			comment = " # changing ports: compare the range with the server's settings"
		}
		set(label.Allow.Key+ports.String(), joinSources(rules[ports]), comment)
	}
	for _, r := range current {
		if _, replaced := labels[r.Key]; !replaced && !s.partial {
			set(r.Key, "", " # in place of the service's current rule")
		}
	}
	if len(labels) == 0 {
		set(label.Allow.Key+"all", "", " # no client on its networks was seen")
	}
	if _, err := policy.ParseRules(labels); err != nil {
		s.warn("service %s: %v", service.Name, err)
	}
	for use, ports := range used {
		if slices.Contains(ports, 0) && len(changingRanges(use.protocol, ports)) == 0 {
			s.leaveOut(service.Name, "%q at many ports, which the log does not list", use.source)
		}
	}
	return lines
}

// openRanges returns the targets of published ports that the current rules do not limit. Neighbours become one range.
func openRanges(service *policy.Service, current []policy.Rule, targets []policy.Ports) (ranges []policy.Ports) {
	for _, p := range targets {
		switch last := len(ranges) - 1; {
		case service.PublishedTo(current, p.Protocol, p.First) != nil:
		case last >= 0 && ranges[last].Protocol == p.Protocol && ranges[last].Last+1 == p.First:
			ranges[last].Last = p.First
		default:
			ranges = append(ranges, p)
		}
	}
	return ranges
}

// joinSources returns sources as a rule lists them.
func joinSources(sources []string) string {
	return strings.Join(slices.Compact(slices.Sorted(slices.Values(sources))), ", ")
}
