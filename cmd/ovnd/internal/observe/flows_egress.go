package observe

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/flow/flowlog/flowrows"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/policy"
)

// outboundFlows returns the flows from which the labels ovnd.egress are made. --to selects the services that get
// labels, and so would leave all hosts outside out.
func (f *flowsCall) outboundFlows(ctx context.Context, api *ovnd.Client, report types.FlowReport) ([]types.Flow, error) {
	q := f.query
	if q.To == "" || q.From != "" {
		return report.Flows, nil
	}
	q.From, q.To = q.To, ""
	more, err := api.Flows(ctx, q)
	return slices.Concat(report.Flows, more.Flows), err
}

// addHosts makes the clients of flows to the outside get lists that allow them. Flows that were denied count only
// if the query asks for those. Containers are many, and those of commands have random names: one gets a list if the
// query selects clients, if its audit has reported a flow, or if it is a service of Compose.
func (s *suggestion) addHosts(flows []types.Flow, q types.FlowQuery) {
	wanted := make(map[string]bool)
	for i := range flows {
		f := &flows[i]
		wanted[f.From] = wanted[f.From] || f.WouldDeny || q.Denied || q.From+q.To != "" || isComposeService(f.From, f.FromKind)
	}
	for i := range flows {
		f := &flows[i]
		switch {
		case !flowrows.GoesOutside(f), f.Probe, f.Verdict == types.VerdictDenied && !q.Denied:
		case f.FromKind == types.FlowService && s.swarm.Named(f.From) != nil:
			s.addHostsOfService(f)
		case f.FromKind == types.FlowContainer && wanted[f.From]:
			if entries := policy.EntriesFor(flowrows.Needs(f)); len(entries) > 0 {
				s.containers[f.From] = append(s.containers[f.From], entries...)
			}
			s.warnOfProxy(f)
		}
	}
}

func (s *suggestion) addHostsOfService(f *types.Flow) {
	name := s.swarm.Named(f.From).Name
	list, _ := s.swarm.HostsOf(name)
	needs := flowrows.Needs(f)
	lacking := list.Lacking(needs)
	entries := policy.EntriesFor(lacking)
	if len(entries) > 0 {
		s.hosts[name] = append(s.hosts[name], entries...)
	}
	isSummed := f.To == "*" || f.PortText()[0] == '*'
	mayLack := list == nil || f.WouldDeny || f.Verdict == types.VerdictDenied
	if f.Proto != "" && (len(entries) < len(lacking) || isSummed && mayLack) { // programs do without reverse names
		s.leaveOut(name, "host %q at port %s, which no entry of an allowlist can express", f.To, f.PortText())
	}
	s.warnOfProxy(f)
}

func (s *suggestion) warnOfProxy(f *types.Flow) {
	if f.Proxy {
		s.warn("%s", flowrows.ProxyWarning(f))
	}
}

// egressLine returns a service's label ovnd.egress, with its current entries first.
func (s *suggestion) egressLine(service *policy.Service) string {
	entries := slices.Concat(service.Egress.Entries(), policy.Shorten(s.hosts[service.Name]))
	return fmt.Sprintf("%s: %q", label.Egress, strings.Join(entries, ", "))
}

// printContainers writes the lists of containers as comments, so that the output stays a stack file.
func (s *suggestion) printContainers(w io.Writer) {
	if len(s.containers) > 0 {
		fmt.Fprintln(w, `# Containers get their list when they are created, and commands of "ovnd run" by --egress:`)
	}
	for _, name := range slices.Sorted(maps.Keys(s.containers)) {
		format := "#   %s: --label '%s=%s'\n"
		if isComposeService(name, types.FlowContainer) {
			format = "#   %s: labels: {%s: %q}\n"
		}
		fmt.Fprintf(w, format, name, label.Egress, strings.Join(policy.Shorten(s.containers[name]), ","))
	}
}
