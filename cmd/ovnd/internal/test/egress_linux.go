package test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/sandboxed"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/stackfile"
	"github.com/ovnd/ovnd/internal/flow/flowlog/flowrows"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/policy"
)

// commandInFlows is the command's name in the flow log.
const commandInFlows = types.FlowContainer + ":" + model.TestCommand

// limitServices gives the list of --egress to the services that have none.
func (r *testRun) limitServices() error {
	egress := r.flags.egress.Value()
	for i := range r.stack.Services {
		spec := &r.stack.Services[i].Spec
		if !egress.Enforced() || policy.EgressOf(spec.Labels).Limited {
			continue
		}
		spec.Labels[label.Egress.Key] = egress.Hosts
		if policy.EgressOf(spec.Labels).Audited {
			return fmt.Errorf("--egress cannot be enforced for service %s, whose label %s turns it off: remove that label, or give the service its own label %s", spec.Name, label.Audit, label.Egress)
		}
	}
	return nil
}

// printAudit prints the option that allows the hosts of the command, which are given, and of the services and
// containers without a list.
func (r *testRun) printAudit(ctx context.Context, entries []string) {
	covered := map[string]bool{commandInFlows: true} // by the option
	for _, s := range r.stack.Services {
		covered[s.Spec.Name] = !policy.EgressOf(s.Spec.Labels).Limited
	}
	flows, err := r.flows(ctx)
	if err != nil {
		fmt.Fprintln(r.c.Err, "WARNING: the hosts of the services are left out:", err)
	}
	for i := range flows {
		if f := &flows[i]; f.FromKind == types.FlowContainer && f.WouldDeny { // the node audits those without a list
			covered[f.From] = true
		}
	}
	flows = slices.DeleteFunc(flows, func(f types.Flow) bool { return !covered[f.From] || f.Probe || f.Verdict == types.VerdictDenied })
	for i := range flows {
		entries = append(entries, policy.EntriesFor(flowrows.Needs(&flows[i]))...)
	}
	sandboxed.PrintAudit(r.c.Err, entries, flows)
}

// printDenied names the hosts that the lists of services and containers have denied. They may fail for that, or never
// be ready.
func (r *testRun) printDenied(ctx context.Context) {
	const maxNamed = 20
	if r.docker == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	flows, err := r.flows(ctx)
	if err != nil {
		fmt.Fprintln(r.c.Err, "WARNING: cannot tell which hosts the services were denied:", err)
	}
	denied := make(map[string][]string) // by client
	for i := range flows {
		if f := &flows[i]; f.From != commandInFlows && f.Verdict == types.VerdictDenied && !f.Probe && len(f.Missing) > 0 {
			denied[f.From] = append(denied[f.From], f.Missing...)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(denied)) {
		entries := policy.Shorten(denied[name])
		client, list := r.listOf(name)
		fmt.Fprintf(r.c.Err, "ovnd: denied %s for %s: to allow that, add it to %s, with \":PORT\" unless the port is 443\n",
			strings.Join(entries[:min(len(entries), maxNamed)], ", "), client, list)
	}
}

// listOf returns the words for a client in the flow log, and for the place of its list of allowed hosts.
func (r *testRun) listOf(name string) (client, list string) {
	own := "its label " + label.Egress.Key
	option := r.flags.egress.Value()
	i := slices.IndexFunc(r.stack.Services, func(s stackfile.Service) bool { return s.Spec.Name == name })
	switch {
	case i >= 0 && option.Enforced() && option == policy.EgressOf(r.stack.Services[i].Spec.Labels):
		return "service " + name, "--egress"
	case i >= 0:
		return "service " + name, own
	case option.Enforced():
		return name, "--egress, or to " + own + " if it has one"
	}
	return name, own
}
