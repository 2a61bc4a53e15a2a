package docker

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client"
	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/internal/model/policy"
)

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
	fmt.Fprintf(w, " All else is refused, except for %s.\n", except)
	return w.Flush()
}

// A stackRules is the client of `stack deploy`. That command creates services in any order, so the manager may
// warn of a source that follows. This client holds such warnings back until it has seen all services.
type stackRules struct {
	client.APIClient
	services map[string]*policy.Service // by name
	held     map[string][]string        // by the service's name
}

// deferRuleWarnings makes `stack deploy` warn only of sources that neither the swarm nor the stack file has.
func (d *dockerCLI) deferRuleWarnings(cmd *cobra.Command) {
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		s := &stackRules{APIClient: d.client.APIClient, services: make(map[string]*policy.Service), held: make(map[string][]string)}
		d.client.APIClient = s
		if err := run(cmd, args); err != nil {
			return err
		}
		d.c.Warn(s.remaining())
		return nil
	}
}

// ServiceCreate implements client.ServiceAPIClient.
func (s *stackRules) ServiceCreate(ctx context.Context, o client.ServiceCreateOptions) (client.ServiceCreateResult, error) {
	res, err := s.APIClient.ServiceCreate(ctx, o)
	res.Warnings = s.hold(&o.Spec, res.Warnings)
	return res, err
}

// ServiceUpdate implements client.ServiceAPIClient.
func (s *stackRules) ServiceUpdate(ctx context.Context, id string, o client.ServiceUpdateOptions) (client.ServiceUpdateResult, error) {
	res, err := s.APIClient.ServiceUpdate(ctx, id, o)
	res.Warnings = s.hold(&o.Spec, res.Warnings)
	return res, err
}

// hold records a service and the warnings about its sources, and returns its other warnings.
func (s *stackRules) hold(spec *swarm.ServiceSpec, warnings []string) (others []string) {
	service := policy.NewService(spec.Name, spec.Labels)
	s.services[spec.Name] = service
	ofSources := policy.New(policy.State{}).Warnings(service, nil)
	for _, w := range warnings {
		if slices.Contains(ofSources, w) {
			s.held[spec.Name] = append(s.held[spec.Name], w)
		} else {
			others = append(others, w)
		}
	}
	return others
}

// remaining returns the held warnings whose source is no service of the stack file.
func (s *stackRules) remaining() (warnings []string) {
	stack := policy.New(policy.State{Services: s.services})
	for _, name := range slices.Sorted(maps.Keys(s.held)) {
		unmatched := stack.Warnings(s.services[name], nil)
		warnings = append(warnings, slices.DeleteFunc(s.held[name], func(w string) bool { return !slices.Contains(unmatched, w) })...)
	}
	return warnings
}
