package benchmark

import (
	"fmt"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ovnd/ovnd/bench"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/lab"
)

// lineWindow is the default of --time on a line.
const lineWindow = 5 * time.Second

// lineFlags are the options of `bench path` that set the properties of the link.
type lineFlags struct {
	names         []string
	rate          string
	queue, delay  time.Duration
	loss, reorder float64 // percent
}

func (f *lineFlags) addFlags(cmd *cobra.Command, cfg *bench.PathConfig) {
	flags := cmd.Flags()
	flags.StringSliceVar(&f.names, "line", nil, "Lines to measure on, one after the other ("+strings.Join(bench.LineNames(), ", ")+")")
	flags.StringVar(&f.rate, "rate", "", "Rate of the link in Mbit/s, or DOWN/UP (with --line or --link wire)")
	flags.DurationVar(&f.queue, "queue", 0, "Longest wait in the link's queue; later packets are dropped (default: the line's, or "+bench.DefaultQueue.String()+" with --rate)")
	flags.Float64Var(&f.loss, "loss", 0, "Packet loss of the link in percent (with --line or --link wire)")
	flags.DurationVar(&f.delay, "delay", 0, "Delay of the link in each direction (with --line or --link wire)")
	flags.Float64Var(&f.reorder, "reorder", 0, "Percent of packets that are reordered: with --line they are 3 ms late, otherwise they skip --delay and overtake others")
	flags.Uint64Var(&cfg.Seed, "seed", 0, "Seed that selects the lost and reordered packets; all subjects of a round get the same pattern")
	flags.IntVar(&cfg.Parallel, "parallel", 0, "Number of subjects that upload or download at the same time (default chosen by the link's rate)")
	cli.CompleteValues(cmd, "line", bench.LineNames()...)
}

// apply sets the link or the lines of cfg.
func (f *lineFlags) apply(flags *pflag.FlagSet, cfg *bench.PathConfig) (err error) {
	if cfg.Lines, err = bench.FindLines(f.names); err != nil {
		return err
	}
	if len(cfg.Lines) == 0 {
		return f.override(flags, &cfg.Impairment)
	}
	for i := range cfg.Lines {
		if err := f.override(flags, &cfg.Lines[i].Impairment); err != nil {
			return err
		}
	}
	useLineDefaults(flags, cfg)
	return nil
}

// override sets the properties whose flags were given.
func (f *lineFlags) override(flags *pflag.FlagSet, link *lab.Impairment) (err error) {
	if flags.Changed("rate") {
		if link.Down, link.Up, err = parseRate(f.rate); err != nil {
			return err
		}
		if link.Queue == 0 {
			link.Queue = bench.DefaultQueue
		}
	}
	if flags.Changed("queue") {
		link.Queue = f.queue
	}
	if flags.Changed("delay") {
		link.Delay = f.delay
	}
	if flags.Changed("loss") {
		link.Loss = f.loss / 100
	}
	if flags.Changed("reorder") {
		link.Reorder = f.reorder / 100
	}
	return nil
}

// parseRate returns the rates of "RATE" or "DOWN/UP" in bits per second.
func parseRate(text string) (down, up float64, err error) {
	downText, upText, both := strings.Cut(text, "/")
	if !both {
		upText = downText
	}
	down, downErr := strconv.ParseFloat(downText, 64)
	up, upErr := strconv.ParseFloat(upText, 64)
	if downErr != nil || upErr != nil || down <= 0 || up <= 0 {
		return 0, 0, fmt.Errorf("--rate %q: give Mbit/s above 0, such as 50, or 50/10 for down and up", text)
	}
	return down * 1e6, up * 1e6, nil
}

// useLineDefaults replaces the defaults that differ on a line.
func useLineDefaults(flags *pflag.FlagSet, cfg *bench.PathConfig) {
	if !flags.Changed("subject") {
		cfg.Subjects = bench.DefaultLineSubjects
	}
	if !flags.Changed("baseline") {
		cfg.Baselines = bench.DefaultLineBaselines
	}
	if !flags.Changed("test") {
		cfg.Tests = bench.DefaultLineTests
	}
	if !flags.Changed("link") {
		cfg.Link = bench.LinkWire
	}
	if !flags.Changed("time") {
		cfg.Window = lineWindow
	}
}

// lineTable returns the properties of all lines, for the help text.
func lineTable() string {
	var text strings.Builder
	w := tabwriter.NewWriter(&text, 0, 0, 3, ' ', 0)
	fmt.Fprintln(w, "  LINE\tMBIT/S DOWN/UP\tQUEUE\tDELAY\tLOSS\tREORDERED")
	lines, _ := bench.FindLines([]string{bench.AllLines}) // a known name
	for _, l := range lines {
		fmt.Fprintf(w, "  %s\t%g/%g\t%v\t%v\t%g %%\t%g %%\n", l.Name, l.Down/1e6, l.Up/1e6, l.Queue, l.Delay, 100*l.Loss, 100*l.Reorder)
	}
	_ = w.Flush() // to memory
	return text.String()
}
