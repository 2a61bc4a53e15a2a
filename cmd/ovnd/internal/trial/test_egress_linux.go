package trial

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/access"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/compose"
	"github.com/ovnd/ovnd/internal/flowlog/flowrows"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/policy"
)

// limitServices gives the list of --egress to the services that have none.
func (r *testRun) limitServices() error {
	egress := r.flags.egress.Value()
	for i := range r.stack.Services {
		spec := &r.stack.Services[i].Spec
		if !egress.Enforced() || policy.EgressOf(spec.Labels).Limited {
			continue
		}
		spec.Labels[policy.LabelEgress] = egress.Hosts
		if policy.EgressOf(spec.Labels).Audited {
			return fmt.Errorf("--egress cannot hold for service %s, whose label %s turns it off: remove that, or give the service its own label %s", spec.Name, policy.LabelAudit, policy.LabelEgress)
		}
	}
	return nil
}

// printAudit prints the option that allows the hosts of the command, which are given, and of the services without a list.
func (r *testRun) printAudit(ctx context.Context, entries []string) {
	covered := map[string]bool{types.FlowContainer + ":" + model.TestCommand: true} // by the option
	for _, s := range r.stack.Services {
		covered[s.Spec.Name] = !policy.EgressOf(s.Spec.Labels).Limited
	}
	flows, err := r.flows(ctx)
	if err != nil {
		fmt.Fprintln(r.c.Err, "WARNING: the hosts of the services are left out:", err)
	}
	flows = slices.DeleteFunc(flows, func(f types.Flow) bool { return !covered[f.From] || f.Probe || f.Verdict == types.VerdictDenied })
	for i := range flows {
		entries = append(entries, policy.EntriesFor(flowrows.Needs(&flows[i]))...)
	}
	access.PrintAudit(r.c.Err, entries, flows)
}

// printDenied names the hosts that the lists of services have denied. A service may fail for that, or never be ready.
func (r *testRun) printDenied(ctx context.Context) {
	const maxNamed = 20
	hasList := func(s compose.Service) bool { return policy.EgressOf(s.Spec.Labels).Enforced() }
	if r.docker == nil || !slices.ContainsFunc(r.stack.Services, hasList) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	flows, err := r.flows(ctx)
	if err != nil {
		fmt.Fprintln(r.c.Err, "WARNING: cannot tell which hosts the services were denied:", err)
	}
	denied := make(map[string][]string) // by service
	for i := range flows {
		if f := &flows[i]; f.FromKind == types.FlowService && f.Verdict == types.VerdictDenied && !f.Probe {
			denied[f.From] = append(denied[f.From], f.Missing...)
		}
	}
	for _, s := range r.stack.Services {
		entries := policy.Shorten(denied[s.Spec.Name])
		if len(entries) == 0 {
			continue
		}
		list := "its label " + policy.LabelEgress
		if egress := r.flags.egress.Value(); egress.Enforced() && egress == policy.EgressOf(s.Spec.Labels) {
			list = "--egress"
		}
		fmt.Fprintf(r.c.Err, "ovnd: denied %s for service %s: to allow that, add it to %s, with \":PORT\" unless the port is 443\n",
			strings.Join(entries[:min(len(entries), maxNamed)], ", "), s.Spec.Name, list)
	}
}
