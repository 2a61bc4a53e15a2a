package benchmark

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"time"

	"github.com/docker/cli/opts"
	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/bench"
	"github.com/ovnd/ovnd/bench/report"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/lab"
)

// NewBenchCommand returns `bench`.
func NewBenchCommand(c *cli.CLI) *cobra.Command {
	return cli.NewGroup("bench", "Measure overlay networks on one or two machines, and compare them with others",
		newBenchEncapCommand(c),
		newBenchPathCommand(c),
		newBenchVIPCommand(c),
		newBenchDNSCommand(c),
		newBenchScaleCommand(c),
		newBenchShowCommand(c),
	)
}

// A benchRun has the options of all benchmarks: timing and output.
type benchRun struct {
	c       *cli.CLI
	timing  bench.Timing
	output  benchOutput
	verbose bool
}

func (b *benchRun) addFlags(cmd *cobra.Command, rounds int, window time.Duration) {
	flags := cmd.Flags()
	flags.IntVarP(&b.timing.Rounds, "rounds", "n", rounds, "Number of measurements of each; a significant difference needs at least four")
	flags.DurationVarP(&b.timing.Window, "time", "t", window, "Duration of each measurement")
	flags.BoolVarP(&b.verbose, "verbose", "v", false, "Print every interval and result to standard error while measuring")
	b.output.addFlags(cmd)
}

// inLab calls check, and then runs a benchmark in new namespaces: this program starts itself again there
// and exits with its status.
func (b *benchRun) inLab(ctx context.Context, check func() error, run func(context.Context, bench.Progress) (*report.Report, error)) error {
	if err := check(); err != nil {
		return err
	}
	if err := b.output.prepare(); err != nil {
		return err
	}
	lab.Enter()
	return b.here(ctx, run)
}

// here runs a benchmark and shows its report, even if it is interrupted.
func (b *benchRun) here(ctx context.Context, run func(context.Context, bench.Progress) (*report.Report, error)) error {
	if err := b.output.prepare(); err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(ctx, unix.SIGINT, unix.SIGTERM, unix.SIGHUP)
	defer stop()
	show := newBenchProgress(b.c.Err, b.verbose)
	r, err := run(ctx, show.hooks())
	show.clear()
	if r != nil && len(r.Benchmarks) > 0 {
		err = errors.Join(err, b.output.write(b.c, r))
	}
	if ctx.Err() != nil {
		return cli.Exit(128+int(unix.SIGINT), "bench: interrupted")
	}
	return err
}

// repeatCommand returns the command that repeats this run.
func repeatCommand(c *cli.CLI) string {
	words := append(make([]string, 0, 1+len(c.Args)), "ovnd")
	for _, arg := range c.Args {
		words = append(words, cli.ShellQuote(arg))
	}
	return strings.Join(words, " ")
}

func newBenchEncapCommand(c *cli.CLI) *cobra.Command {
	run := benchRun{c: c}
	cmd := &cobra.Command{
		Use:   "encap [OPTIONS]",
		Short: "Measure the CPU time of a packet in memory: parse, encapsulate, seal, open",
		Args:  cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return run.here(cmd.Context(), func(ctx context.Context, p bench.Progress) (*report.Report, error) {
				return bench.RunEncap(ctx, bench.EncapConfig{Timing: run.timing, Command: repeatCommand(c), Progress: p})
			})
		},
	}
	run.addFlags(cmd, 5, 50*time.Millisecond)
	return cmd
}

func newBenchPathCommand(c *cli.CLI) *cobra.Command {
	run := benchRun{c: c}
	cfg := bench.PathConfig{}
	var line lineFlags
	var peer peerFlags
	cmd := &cobra.Command{
		Use:   "path [OPTIONS]",
		Short: "Measure the path between two nodes",
		Long: `Measure the path between two nodes: two data planes with TUN devices, each in a
network namespace, joined by veth. Each round measures everything once, baselines
included, and ratios compare results of the same round.

With --line the link has the rate, queue, delay, loss and reordering of a real
line. The default is then an upload and a download of 5 s from their first byte,
with small requests beside them, for nodes, guests and bare TCP (baseline veth).

` + lineTable() + `
With --peer it measures the real link to a second machine, by ssh: bare TCP and
UDP, wireguard-go, and ovnd with and without encryption. TCP flows run in each
direction. The peer has to accept TCP on ports 5201 to 5205, and UDP on 5201
to 5209.

It runs as an ordinary user, needs nothing installed and leaves nothing behind.`,
		Example: `  ovnd bench path --baseline kernel,wireguard
  ovnd bench path --peer ssh://me@server
  ovnd bench path --test loss-search --sizes 64,48-80,imix --udp-flows 8 --trial 2s
  ovnd bench path --mtu 1500,9000 --test tcp,tcp-many --rounds 10 --time 2s --out result
  ovnd bench path --subject ovnd-egress --baseline slirp4netns,pasta --test tcp,connect
  ovnd bench path --line wifi,mobile --subject ovnet,ovnd-forward --test upload --time 10s
  ovnd bench path --line train --rate 8/2 --loss 0.5`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			cfg.Timing, cfg.Command = run.timing, repeatCommand(c)
			if err := line.apply(cmd.Flags(), &cfg); err != nil {
				return err
			}
			if err := peer.apply(cmd.Context(), cmd.Flags(), &cfg); err != nil {
				return err
			}
			measure := func(ctx context.Context, p bench.Progress) (*report.Report, error) {
				cfg.Progress = p
				return bench.RunPath(ctx, cfg)
			}
			if cfg.Peer != nil {
				return run.here(cmd.Context(), measure)
			}
			return run.inLab(cmd.Context(), cfg.Check, measure)
		},
	}
	run.addFlags(cmd, 4, 400*time.Millisecond)
	addPlaneFlags(cmd, &cfg)
	flags := cmd.Flags()
	flags.StringSliceVar(&cfg.Subjects, "subject", bench.DefaultSubjects, "Configurations of ovnd to measure ("+strings.Join(bench.Own(), ", ")+")")
	flags.StringSliceVar(&cfg.Tests, "test", bench.DefaultPathTests, "Tests to run ("+strings.Join(bench.PathTests, ", ")+")")
	flags.IntSliceVar(&cfg.MTUs, "mtu", []int{1500}, "MTUs of the underlay in bytes; each is measured separately")
	flags.BoolVar(&cfg.IPv6, "ipv6", false, "Use an IPv6 underlay")
	flags.StringVar(&cfg.Link, "link", bench.LinkVeth, `Link between the nodes: "veth" hands large packets over whole, "wire" cuts and joins segments as network cards do, "nat" has a router between the nodes too`)
	line.addFlags(cmd, &cfg)
	peer.addFlags(flags)
	flags.BoolVar(&cfg.IPerf3, "iperf3", false, "Measure TCP with iperf3 too, to check the traffic generator")
	cli.CompleteValues(cmd, "subject", bench.Own()...)
	cli.CompleteValues(cmd, "test", bench.PathTests...)
	cli.CompleteValues(cmd, "link", bench.Links...)
	return cmd
}

// addPlaneFlags adds the options of the data planes.
func addPlaneFlags(cmd *cobra.Command, cfg *bench.PathConfig) {
	flags := cmd.Flags()
	flags.StringSliceVarP(&cfg.Baselines, "baseline", "b", nil, "Baselines to compare with, if they are installed ("+strings.Join(bench.Baselines(), ", ")+")")
	flags.Var((*opts.MemBytes)(&cfg.SocketBuffer), "socket-buffer", "Limit the socket buffers of ovnd, wireguard-go, nebula and pass-through; Debian 12 and Ubuntu 24.04 allow 208k")
	flags.IntSliceVar(&cfg.Workers, "workers", nil, "Numbers of workers in ovnd's data planes; each is measured separately (default chosen by the data plane)")
	flags.IntVar(&cfg.Flows, "flows", 4, "Number of flows in the test tcp-many")
	flags.IntVar(&cfg.UDPRate, "udp-rate", 80_000, "Datagrams per second that UDP tests send")
	flags.Var(&sizesFlag{cfg}, "sizes", `Sizes of the UDP payload in bytes, ranges such as 48-80, or "imix"; each is a test (default 64)`)
	flags.IntVar(&cfg.UDPFlows, "udp-flows", 1, "Number of flows in UDP tests")
	flags.DurationVar(&cfg.Trial, "trial", 0, "Duration of each trial of loss-search; RFC 2544 has 60s (default: a quarter of --time, and at least 20 times --queue)")
	flags.StringVar(&cfg.Congestion, "congestion", "cubic", "TCP congestion control of all subjects")
	flags.BoolVar(&cfg.Verify, "verify", false, "Check every byte that arrives. This is slower, so compare the results only with other verified runs")
	cli.CompleteValues(cmd, "baseline", bench.Baselines()...)
}

// A sizesFlag adds numbers to a run's sizes, and other words to its mixes.
type sizesFlag struct{ cfg *bench.PathConfig }

func (*sizesFlag) String() string { return "" }
func (*sizesFlag) Type() string   { return "list" }

func (f *sizesFlag) Set(text string) error {
	for word := range strings.SplitSeq(text, ",") {
		word = strings.ToLower(strings.TrimSpace(word))
		if size, err := strconv.Atoi(word); err == nil {
			f.cfg.Sizes = append(f.cfg.Sizes, size)
		} else {
			f.cfg.Mixes = append(f.cfg.Mixes, word)
		}
	}
	return nil
}

func newBenchVIPCommand(c *cli.CLI) *cobra.Command {
	run := benchRun{c: c}
	cfg := bench.PathConfig{}
	cmd := &cobra.Command{
		Use:   "vip [OPTIONS]",
		Short: "Measure connections to a service: by its VIP, direct and proxied, and without VIP",
		Args:  cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			cfg.Timing, cfg.Command = run.timing, repeatCommand(c)
			cfg.MTUs, cfg.Subjects = []int{1500}, bench.VIPSubjects
			return run.inLab(cmd.Context(), cfg.Check, func(ctx context.Context, p bench.Progress) (*report.Report, error) {
				cfg.Progress = p
				return bench.RunVIP(ctx, cfg)
			})
		},
	}
	run.addFlags(cmd, 5, 500*time.Millisecond)
	addPlaneFlags(cmd, &cfg)
	cmd.Flags().StringSliceVar(&cfg.Tests, "test", bench.DefaultVIPTests, "Tests to run ("+strings.Join(bench.PathTests, ", ")+")")
	cli.CompleteValues(cmd, "test", bench.PathTests...)
	return cmd
}

func newBenchDNSCommand(c *cli.CLI) *cobra.Command {
	run := benchRun{c: c}
	cfg := bench.DNSConfig{}
	cmd := &cobra.Command{
		Use:   "dns [OPTIONS]",
		Short: "Measure the DNS resolver of the sandboxes over loopback",
		Args:  cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			cfg.Timing, cfg.Command = run.timing, repeatCommand(c)
			return run.inLab(cmd.Context(), cfg.Check, func(ctx context.Context, p bench.Progress) (*report.Report, error) {
				cfg.Progress = p
				return bench.RunDNS(ctx, cfg)
			})
		},
	}
	run.addFlags(cmd, 5, time.Second)
	cmd.Flags().IntVar(&cfg.Rate, "rate", 10_000, "Queries to send per second")
	return cmd
}

func newBenchScaleCommand(c *cli.CLI) *cobra.Command {
	run := benchRun{c: c}
	cfg := bench.ScaleConfig{}
	cmd := &cobra.Command{
		Use:   "scale [OPTIONS]",
		Short: "Measure directory and forwarding table of large networks, and simulate their gossip",
		Args:  cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			cfg.Timing, cfg.Command = run.timing, repeatCommand(c)
			return run.inLab(cmd.Context(), cfg.Check, func(ctx context.Context, p bench.Progress) (*report.Report, error) {
				cfg.Progress = p
				return bench.RunScale(ctx, cfg)
			})
		},
	}
	run.addFlags(cmd, 3, 100*time.Millisecond)
	flags := cmd.Flags()
	flags.IntSliceVar(&cfg.Endpoints, "endpoints", []int{1000, 10_000, 100_000, 1_000_000}, fmt.Sprintf("Numbers of endpoints in networks of %d nodes", bench.ScaleNodes))
	flags.IntSliceVar(&cfg.Nodes, "nodes", []int{10, 100, 1000}, fmt.Sprintf("Numbers of nodes in networks with %d endpoints", bench.ScaleEndpoints))
	return cmd
}

func newBenchShowCommand(c *cli.CLI) *cobra.Command {
	var output benchOutput
	cmd := &cobra.Command{
		Use:   "show [OPTIONS] FILE",
		Short: "Show a report that --json or --out wrote",
		Args:  cli.OneArg,
		RunE: func(_ *cobra.Command, args []string) error {
			if err := output.prepare(); err != nil {
				return err
			}
			r, err := readReport(args[0])
			if err != nil {
				return err
			}
			return output.write(c, r)
		},
	}
	output.addFlags(cmd)
	cmd.Flags().BoolVar(&output.markdown, "markdown", false, "Print in Markdown")
	return cmd
}

func readReport(path string) (*report.Report, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	r, err := report.Read(f)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return r, nil
}
