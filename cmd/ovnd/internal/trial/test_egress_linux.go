package trial

import (
	"context"
	"fmt"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/access"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/observe"
	"github.com/ovnd/ovnd/internal/model/policy"
)

// limitServices gives the list of --egress to the services that have none.
func (r *testRun) limitServices() error {
	egress := r.flags.egress.Value()
	for i := range r.stack.Services {
		spec := &r.stack.Services[i].Spec
		if !egress.Enforced() || policy.EgressOfService(spec.Labels).Limited {
			continue
		}
		spec.Labels[policy.LabelEgress] = egress.Hosts
		if policy.EgressOfService(spec.Labels).Audited {
			return fmt.Errorf("--egress cannot hold for service %s, whose label %s turns it off: remove that, or give the service its own label %s", spec.Name, policy.LabelAudit, policy.LabelEgress)
		}
	}
	return nil
}

// printAudit prints the option that allows the hosts of the command, which are given, and of the services without a list.
func (r *testRun) printAudit(ctx context.Context, entries []string) {
	hasList := make(map[string]bool)
	for _, s := range r.stack.Services {
		hasList[s.Spec.Name] = policy.EgressOfService(s.Spec.Labels).Limited
	}
	flows, err := r.flows(ctx)
	if err != nil {
		fmt.Fprintln(r.c.Err, "WARNING: the hosts of the services are left out:", err)
	}
	for i := range flows {
		f := &flows[i]
		if entry, ok := observe.HostEntry(f); ok && !hasList[f.From] && f.Verdict != types.VerdictDenied {
			entries = append(entries, entry)
		}
	}
	access.PrintAudit(r.c.Err, entries)
}
