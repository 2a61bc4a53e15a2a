package observe

import (
	"context"
	"fmt"
	"slices"
	"strings"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/diagnose"
	"github.com/ovnd/ovnd/internal/model/policy"
)

// goesOutside reports whether a flow is from a service to a host outside.
func goesOutside(f *types.Flow) bool {
	return f.FromKind == types.FlowService && f.ToKind == types.FlowOutside && !f.Probe
}

// HostEntry returns the entry that allows a flow from a service to the outside, as [policy.HostEntry] does.
func HostEntry(f *types.Flow) (entry string, ok bool) {
	if !goesOutside(f) || f.Verdict == types.VerdictNoName {
		return "", false
	}
	return policy.HostEntry(f.To, diagnose.ProtocolOfFlow(f), f.Port)
}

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

// addHost makes the client of a flow to the outside get a list that allows it.
func (s *suggestion) addHost(f *types.Flow) {
	if !goesOutside(f) || s.swarm.Named(f.From) == nil {
		return
	}
	from := s.swarm.Named(f.From)
	entry, ok := HostEntry(f)
	switch {
	case !ok && f.Proto == "": // such as a reverse name
	case !ok:
		s.leaveOut(from.Name, "host %q at port %s, for which there is no entry", f.To, f.PortText())
	case !from.Egress.Limited, s.swarm.DeniesHost(from.Name, f.To, diagnose.ProtocolOfFlow(f), f.Port):
		s.hosts[from.Name] = append(s.hosts[from.Name], entry)
	}
}

// egressLine returns a service's label ovnd.egress, with its current entries first.
func (s *suggestion) egressLine(service *policy.Service) string {
	entries := slices.Concat(service.Egress.Entries(), policy.Shorten(s.hosts[service.Name]))
	return fmt.Sprintf("%s: %q", policy.LabelEgress, strings.Join(entries, ", "))
}
