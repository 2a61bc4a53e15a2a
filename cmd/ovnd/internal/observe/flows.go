package observe

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/spf13/cobra"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/policy"
)

// followInterval is the time between two queries of --follow.
const followInterval = time.Second

// flowsCall is one call of `flows`.
type flowsCall struct {
	c                    *cli.CLI
	query                types.FlowQuery
	since, until, format string
	follow, suggest      bool
	warned               map[string]bool // in the last report
}

// NewFlowsCommand returns `flows`.
func NewFlowsCommand(c *cli.CLI) *cobra.Command {
	f := &flowsCall{c: c}
	cmd := &cobra.Command{
		Use:   "flows [OPTIONS]",
		Short: "Show who talked to whom",
		Long: `Sum up the connections in the flow log, by client, server, port and verdict (ok,
denied, refused, no-answer or no-name). A manager answers for the whole swarm, and a
worker for the connections that have an end on it. The log has no payload.`,
		Example: `  ovnd flows --since 24h --to shop_db
  ovnd flows --denied --follow
  ovnd flows --from 'guest:*' --format json
  ovnd flows --since 7d --suggest    # rules that allow what was seen`,
		Args:    cli.NoArgs,
		PreRunE: func(*cobra.Command, []string) error { return f.check(time.Now()) },
		RunE:    c.WithAPI(f.run),
	}
	flags := cmd.Flags()
	flags.StringVar(&f.since, "since", "", "Show flows since a time (2026-01-02, 2026-01-02T15:04) or for a duration (30m, 24h, 7d)")
	flags.StringVar(&f.until, "until", "", "Show flows before a time, or until a duration ago")
	flags.StringVar(&f.query.From, "from", "", "Show only this client: a name with or without *, invite:NAME, or an address range")
	flags.StringVar(&f.query.To, "to", "", "Show only this server: a name with or without *, or an address range")
	flags.BoolVar(&f.query.Denied, "denied", false, "Show only connections that were denied, or that an audit would deny")
	flags.BoolVar(&f.query.Local, "local", false, "Show only the flows of this node")
	flags.BoolVarP(&f.follow, "follow", "f", false, "Print the new flows of each second")
	flags.StringVar(&f.format, "format", "", `Format each flow with a Go template, or as "json"`)
	flags.BoolVar(&f.suggest, "suggest", false, "Print the labels that would allow these flows, for a stack file")
	cmd.MarkFlagsMutuallyExclusive("suggest", "follow")
	cmd.MarkFlagsMutuallyExclusive("suggest", "format")
	cmd.MarkFlagsMutuallyExclusive("until", "follow")
	_ = cmd.RegisterFlagCompletionFunc("from", c.CompleteServices) // the flags exist
	_ = cmd.RegisterFlagCompletionFunc("to", c.CompleteServices)
	return cmd
}

// check reads the times of the options.
func (f *flowsCall) check(now time.Time) (err error) {
	if f.query.Since, err = pastTime(f.since, now); err != nil {
		return fmt.Errorf("--since %w", err)
	}
	if f.query.Until, err = pastTime(f.until, now); err != nil {
		return fmt.Errorf("--until %w", err)
	}
	switch {
	case f.query.Since.After(now):
		return fmt.Errorf("--since %q is in the future", f.since)
	case f.until != "" && f.query.Until.Before(f.query.Since):
		return fmt.Errorf("--until %q is before --since %q: swap them", f.until, f.since)
	}
	return nil
}

// pastTime reads a local time, or a duration before now. It returns the zero time for an empty text.
func pastTime(text string, now time.Time) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	if t, ok := cli.ParseTime(text, now.Location()); ok {
		return t, nil
	}
	if d, ok := cli.ParseDuration(text); ok {
		return now.Add(-d.Abs()), nil
	}
	return time.Time{}, fmt.Errorf("%q: want a duration such as 30m, 24h or 7d, or a time such as 2026-01-02 or 2026-01-02T15:04", text)
}

func (f *flowsCall) run(ctx context.Context, api *ovnd.Client, _ []string) error {
	table, err := newFlowPrinter(f.c.Out, f.format, f.follow)
	if err != nil {
		return err
	}
	if err := f.expandShortNames(ctx, api); err != nil {
		return err
	}
	if f.follow && f.since == "" {
		f.query.Cursor = types.FlowsFromNow
	}
	report, err := api.Flows(ctx, f.query)
	if err != nil {
		return explainNoFlows(ctx, api, err)
	}
	if f.suggest {
		defer f.warn(report.Warnings)
		return f.printSuggestion(ctx, api, report)
	}
	if err := table.print(report.Flows); err != nil {
		return err
	}
	f.warn(report.Warnings)
	if f.follow {
		return f.followFrom(ctx, api, report.Cursor, table)
	}
	if len(report.Flows) == 0 && f.format == "" {
		f.hintAtStacks(ctx, api)
	}
	return nil
}

// expandShortNames replaces the short name of a stack's service in --from and --to, unless the log has that name.
func (f *flowsCall) expandShortNames(ctx context.Context, api *ovnd.Client) error {
	if f.query.From+f.query.To == "" {
		return nil
	}
	services, _ := f.services(ctx) // a worker cannot list them, and gives a hint instead
	swarm := policy.New(stateOf(services))
	for name, alone := range map[*string]types.FlowQuery{&f.query.From: {From: f.query.From}, &f.query.To: {To: f.query.To}} {
		full := swarm.FullNames(*name)
		if len(full) == 0 || swarm.Named(*name) != nil {
			continue
		}
		alone.Since, alone.Until, alone.Local = f.query.Since, f.query.Until, f.query.Local
		if report, err := api.Flows(ctx, alone); err == nil && slices.ContainsFunc(report.Flows, isResolved) {
			continue
		}
		if len(full) > 1 {
			return fmt.Errorf("several stacks have a service %s: name one of %s, or all by '*_%[1]s'", *name, strings.Join(full, ", "))
		}
		*name = full[0]
	}
	return nil
}

// isResolved is false for the failed lookups of a name, which a service's clients make while it starts.
func isResolved(f types.Flow) bool { return f.Verdict != types.VerdictNoName }

// explainNoFlows says that a guest has no flow log.
func explainNoFlows(ctx context.Context, api *ovnd.Client, err error) error {
	if !cerrdefs.IsNotFound(err) && !cerrdefs.IsNotImplemented(err) && !cerrdefs.IsPermissionDenied(err) && !cerrdefs.IsUnavailable(err) {
		return err
	}
	if s, statusErr := api.Status(ctx); statusErr == nil && s.Guest != nil {
		return errors.New(`a guest has no flow log: the swarm logs its connections, so run "ovnd flows" on a manager`)
	}
	return err
}

// followFrom prints new flows until ctx ends. It outlasts a restart of the node.
func (f *flowsCall) followFrom(ctx context.Context, api *ovnd.Client, cursor string, table *flowPrinter) error {
	for backoff.Sleep(ctx, followInterval) {
		f.query.Cursor = cursor
		report, err := api.Flows(ctx, f.query)
		if err != nil {
			if ctx.Err() == nil {
				f.warn([]string{"the node does not answer, trying again: " + cli.WithoutDaemon(err)})
			}
			continue
		}
		if err := table.print(report.Flows); err != nil {
			return err
		}
		f.warn(report.Warnings)
		cursor = report.Cursor
	}
	return nil
}

// warn prints the warnings that the last report did not have.
func (f *flowsCall) warn(warnings []string) {
	before := f.warned
	f.warned = make(map[string]bool, len(warnings))
	for _, text := range warnings {
		f.warned[text] = true
		if !before[text] {
			f.c.Warn([]string{text})
		}
	}
}

// hintAtStacks names a service of a stack that the user may have meant by its short name.
func (f *flowsCall) hintAtStacks(ctx context.Context, api *ovnd.Client) {
	q := f.query
	if q.From+q.To == "" {
		return
	}
	for _, name := range []*string{&q.From, &q.To} {
		if *name != "" {
			*name = "*" + *name
		}
	}
	if report, err := api.Flows(ctx, q); err == nil && len(report.Flows) > 0 {
		fmt.Fprintf(f.c.Err, "No flow has these names. A similar one goes from %s to %s.\n", report.Flows[0].From, report.Flows[0].To)
	}
}
