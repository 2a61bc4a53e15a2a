package test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/demo"
	"github.com/ovnd/ovnd/internal/proc/allowance"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/node/config"
)

// NewDemoCommand returns `demo`.
func NewDemoCommand(c *cli.CLI) *cobra.Command {
	var asJSON, keep, encrypted bool
	var tun string
	cmd := &cobra.Command{
		Use:   "demo [OPTIONS]",
		Short: "Try ovnd: three nodes on this machine, with services and checks",
		Long: `Start three nodes on loopback addresses of this machine, in a temporary directory,
and try everything on them: a swarm, a network, services, names, virtual
addresses, a published port. Each step shows what is expected and what was seen.
It takes less than a minute and leaves nothing behind.

With --encrypted, the network is encrypted and the demo captures the packets
between the nodes. It then runs in a network namespace of its own, so the
published port cannot be reached from outside. The demo also uses such a
namespace if another program, such as a Docker node, has the swarm's ports.

Where this machine allows no namespaces or TUN devices, or with --tun never,
tasks are ordinary processes, and the demo shows what works for them.`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			// All these signals stop the nodes first, even if the user repeats them.
			ctx, stop := signal.NotifyContext(cmd.Context(), unix.SIGINT, unix.SIGTERM, unix.SIGHUP)
			defer stop()
			cfg := demo.Config{Keep: keep, TUN: tun}
			cfg.Bare = tun == config.TUNNever || tun == config.TUNAuto && sandbox.Check(ctx) != nil
			if cfg.Bare && encrypted {
				return errors.New("demo: --encrypted needs namespaces and TUN devices, which this machine or --tun does not allow")
			}
			if demo.NeedsIsolation(encrypted) {
				wire, inside, code, err := demo.Isolate()
				if err != nil {
					return err
				}
				if !inside {
					return cli.ExitWith(code)
				}
				if encrypted {
					cfg.Wire = wire
				} else {
					_ = wire.Close() // only read from
				}
			}
			return runDemo(ctx, c, cfg, asJSON)
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "Print a report in JSON format at the end, and nothing else")
	cmd.Flags().BoolVar(&keep, "keep", false, "Leave the nodes running at the end")
	cmd.Flags().BoolVar(&encrypted, "encrypted", false, "Use --opt encrypted, and capture the packets between the nodes")
	cmd.Flags().StringVar(&tun, "tun", config.TUNAuto, `How the nodes run tasks ("auto", "require", "never"), as in "ovnd up"`)
	cli.CompleteValues(cmd, "tun", config.TUNAuto, config.TUNRequire, config.TUNNever)
	return cmd
}

func runDemo(ctx context.Context, c *cli.CLI, cfg demo.Config, asJSON bool) error {
	var err error
	if cfg.Self, err = os.Executable(); err != nil {
		return fmt.Errorf("demo: %w", err)
	}
	if !asJSON {
		cfg.Out, cfg.Width = c.Out, demoWidth(c.Out)
	}
	warnOfMemory(c.Err, allowance.Memory())
	report, err := demo.Run(ctx, cfg)
	if err != nil {
		return err
	}
	if asJSON {
		if err := cli.PrintJSON(c.Out, report); err != nil {
			return err
		}
	} else if cfg.Keep {
		printKept(c.Out, report)
	} else if !report.OK {
		fmt.Fprintln(c.Out, "The nodes and their logs were removed: \"ovnd demo --keep\" keeps them.")
	}
	if !report.OK {
		return cli.Exit(cli.ExitFailed, "")
	}
	return nil
}

// demoMemory is the smallest machine for the demo, in bytes. Its thirty processes take 350 MiB; the program's code, the
// nodes' files in a tmpfs and the system take the rest.
const demoMemory = 700 << 20

func warnOfMemory(w io.Writer, available uint64) {
	if available < demoMemory {
		fmt.Fprintf(w, "WARNING: the demo runs four nodes and a dozen tasks, and needs %d MiB of memory. This machine has %d MiB, so tasks may be killed and checks may fail. "+
			"A single node needs far less: try \"ovnd up\".\n", demoMemory>>20, available>>20)
	}
}

// widestDemo is the greatest width, in columns, at which the output is still easy to
// read.
const widestDemo = 140

func demoWidth(w io.Writer) int {
	if out := cli.OutStream(w); out.IsTerminal() {
		return min(cli.TerminalWidth(), widestDemo)
	}
	return 0
}

func printKept(w io.Writer, r demo.Report) {
	fmt.Fprintf(w, "\nThe nodes keep running; their logs are %s/*.log. To use them:\n", r.StateDir)
	for _, n := range r.Nodes {
		fmt.Fprintf(w, "  ovnd --state-dir %s ps\n", cli.ShellQuote(n.StateDir))
	}
	fmt.Fprintln(w, "To stop them:")
	for _, n := range slices.Backward(r.Nodes) {
		fmt.Fprintf(w, "  ovnd --state-dir %s down\n", cli.ShellQuote(n.StateDir))
	}
	fmt.Fprintf(w, "  rm -r %s\n", cli.ShellQuote(r.StateDir))
}

// Probe runs one of the demo's probes in a task and returns the exit status.
func Probe(args []string) int {
	if err := demo.Probe(context.Background(), os.Stdout, args); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return cli.ExitFailed
	}
	return 0
}
