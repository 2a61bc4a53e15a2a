package docker

import (
	"errors"
	"os/signal"
	"time"

	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/top"
)

// minTopInterval keeps `top` from loading the node with its own requests.
const minTopInterval = 100 * time.Millisecond

// topFlags are the flags of `top` without a container.
type topFlags struct {
	cfg    top.Config
	once   bool
	asJSON bool
	local  bool
}

// adoptTop makes Docker's `top` show the node's traffic if no container is named.
func (d *dockerCLI) adoptTop(cmd *cobra.Command) {
	f := &topFlags{}
	cmd.Use = "top [OPTIONS] [CONTAINER [ps OPTIONS]]"
	cmd.Short = "Show live traffic, or the processes of a task"
	cmd.Long = `Show the node's live traffic: nodes, networks, services, tasks, and drops by
reason. OPEN counts open connections, and RTT is the round-trip time. Without a
terminal it prints lines. A manager shows the whole swarm, and marks the nodes
that do not answer. With a CONTAINER, show the processes in it.`
	cmd.Example = `  ovnd top
  ovnd top --network my_net --sort drops
  ovnd top --no-stream | grep web
  ovnd top web.1 aux`
	flags := cmd.Flags()
	flags.DurationVar(&f.cfg.Interval, "interval", time.Second, "Time between two readings")
	flags.StringVar(&f.cfg.Filter.Network, "network", "", "Show only this network")
	flags.StringVar(&f.cfg.Filter.Service, "service", "", "Show only this service and its tasks")
	flags.StringVar(&f.cfg.Sort, "sort", "traffic", `Column to sort by ("traffic", "name", "in", "out", "packets", "open", "rtt", "drops")`)
	flags.BoolVar(&f.once, "no-stream", false, "Print one reading, as lines, and end")
	flags.BoolVar(&f.local, "local", false, "On a manager, show only the traffic of this node")
	flags.BoolVar(&f.asJSON, "json", false, "Print the counters in JSON format, one object a line")
	cli.CompleteValues(cmd, "sort", top.Orders()...)
	processes, connect := cmd.RunE, cmd.PreRunE
	cmd.Args = cobra.ArbitraryArgs
	cmd.PreRunE = func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 {
			return nil
		}
		return connect(cmd, args)
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) > 0 {
			return processes(cmd, args)
		}
		return f.run(cmd, d.c)
	}
}

func (f *topFlags) run(cmd *cobra.Command, c *cli.CLI) error {
	if err := top.CheckOrder(f.cfg.Sort); err != nil {
		return err
	}
	if f.cfg.Interval < minTopInterval {
		return errors.New("--interval: 100ms is the shortest")
	}
	api, err := c.API()
	if err != nil {
		return err
	}
	defer api.Close()
	ctx, stop := signal.NotifyContext(cmd.Context(), cli.StopSignals...)
	defer stop()
	cfg := f.cfg
	cfg.Read, cfg.Out = api.SwarmCounters, c.Out
	if f.local {
		cfg.Read = api.Counters
	}
	in, out := cli.TerminalFile(c.In), cli.TerminalFile(c.Out)
	switch {
	case f.asJSON:
		return top.JSON(ctx, cfg, f.once)
	case f.once || in == nil || out == nil:
		return top.Lines(ctx, cfg, f.once)
	}
	return top.Live(ctx, cfg, in, out)
}
