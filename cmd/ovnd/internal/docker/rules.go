package docker

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/docker/cli/opts"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client"
	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/policy"
)

// refuseRepeatedLabels refuses two values for one of ovnd's labels. Docker's client would keep only the last.
func refuseRepeatedLabels(cmd *cobra.Command, _ []string) error {
	flag := cmp.Or(cmd.Flags().Lookup("label"), cmd.Flags().Lookup("label-add"))
	values := make(map[string]string)
	for _, pair := range flag.Value.(*opts.ListOpts).GetSlice() {
		key, value, _ := strings.Cut(pair, "=")
		if first, repeated := values[key]; repeated && first != value && strings.HasPrefix(key, "ovnd.") {
			return fmt.Errorf("--%s %s is given twice, as %q and %q: give it once, with commas between its entries", flag.Name, key, first, value)
		}
		values[key] = value
	}
	return nil
}

// showRules makes `service inspect --pretty` end each service with its rules.
func (d *dockerCLI) showRules(cmd *cobra.Command) {
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		pretty, _ := cmd.Flags().GetBool("pretty")
		format, _ := cmd.Flags().GetString("format")
		if !pretty && format != "pretty" {
			return run(cmd, args)
		}
		last := &lastInspected{APIClient: d.client.APIClient}
		d.client.APIClient = last
		for _, name := range args {
			if err := run(cmd, []string{name}); err != nil {
				return err
			}
			if err := printRules(d.out, &last.service); err != nil {
				return err
			}
			printEgress(d.out, policy.EgressOf(last.service.Spec.Labels))
			if pretty { // Docker's command has set the format, and would now refuse both
				_ = cmd.Flags().Set("format", format)
			}
		}
		return nil
	}
}

// A lastInspected is a client that remembers the last service that it has returned.
type lastInspected struct {
	client.APIClient
	service swarm.Service
}

// ServiceInspect implements client.ServiceAPIClient.
func (l *lastInspected) ServiceInspect(ctx context.Context, id string, o client.ServiceInspectOptions) (client.ServiceInspectResult, error) {
	res, err := l.APIClient.ServiceInspect(ctx, id, o)
	l.service = res.Service
	return res, err
}

// printRules prints who may reach which port of a service, or nothing if it has no rules.
func printRules(to io.Writer, s *swarm.Service) error {
	labels := policy.Labels(s.Spec.Labels)
	if len(labels) == 0 {
		return nil
	}
	rules, invalid := policy.ParseRules(labels)
	slices.SortStableFunc(rules, func(a, b policy.Rule) int { return cmp.Compare(a.Ports.First, b.Ports.First) })
	w := tabwriter.NewWriter(to, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "Rules:")
	for _, r := range rules {
		ports := "Port " + r.Ports.String()
		if r.Ports == (policy.Ports{}) {
			ports = "All ports"
		}
		fmt.Fprintf(w, " %s:\tfrom %s\n", ports, cmp.Or(strings.Join(r.Sources(), ", "), "nobody"))
	}
	if invalid != nil { // a manager without rules has accepted them
		for line := range strings.SplitSeq(invalid.Error(), "\n") {
			fmt.Fprintf(w, " Invalid:\t%s\n", line)
		}
	}
	except := "the service's own tasks"
	if len(s.Endpoint.Ports) > 0 {
		except += " and the clients of its published ports"
	}
	if len(policy.Enforced(s.Spec.Labels)) > 0 {
		fmt.Fprintf(w, " All else is refused, except for %s.\n", except)
	} else {
		fmt.Fprintf(w, " Not enforced, because of the label %s: \"ovnd flows --denied\" shows what the rules would deny.\n", label.Audit)
	}
	return w.Flush()
}

// printEgress prints which hosts outside a service may reach, or nothing if it may reach all.
func printEgress(w io.Writer, e policy.Egress) {
	if !e.Limited {
		return
	}
	fmt.Fprintf(w, "Allowed hosts:\n %s\n", cmp.Or(strings.Join(e.Entries(), ", "), "none"))
	if e.Audited {
		fmt.Fprintf(w, " Not enforced, because of the label %s: \"ovnd flows --denied\" shows the hosts that the list lacks.\n", label.Audit)
	}
}
