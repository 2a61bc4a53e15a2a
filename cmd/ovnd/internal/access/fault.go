package access

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os/exec"
	"os/signal"
	"regexp"
	"strconv"
	"strings"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/fault"
)

// faultFlags are the flags and the ends of `fault`.
type faultFlags struct {
	types.FaultRequest
	period time.Duration // the longest time that it lasts
}

// NewFaultCommand returns `fault`.
func NewFaultCommand(c *cli.CLI) *cobra.Command {
	f := faultFlags{period: math.MaxInt64}
	cmd := &cobra.Command{
		Use:   "fault [OPTIONS] FROM[:PORT] TO[:PORT] [-- COMMAND [ARG...]]",
		Short: "Cut, delay or thin out the network between two services",
		Long: `Break the line between FROM and TO: services, tasks (db.1), commands or containers.
"*" stands for any text. A port limits the fault to the flows of that port. Each
direction gets the fault, so --delay 50ms makes a round trip 100 ms longer.

One line is printed when the fault is in force on all nodes. It lasts until the
command ends, --for has passed, or you interrupt it. The exit status is the
command's, or 125 if the fault fails. Run it on a manager.`,
		Example: `  ovnd fault api db:5432 --delay 100ms --loss 2% -- go test ./...
  ovnd fault db.1 'db.*' --cut --for 30s
  ovnd fault web api --rate 8mbit --one-way`,
		Args: faultArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			f.From, f.To = args[0], args[1]
			code, err := f.run(cmd.Context(), c, args[2:])
			switch {
			case err != nil:
				return cli.Exit(code, "ovnd fault: "+cli.WithoutDaemon(errors.New(c.Explain(err))))
			case code != 0:
				return cli.Exit(code, "")
			}
			return nil
		},
		ValidArgsFunction: c.CompleteServices,
	}
	f.add(cmd.Flags())
	return cmd
}

func (f *faultFlags) add(flags *pflag.FlagSet) {
	const wantDuration = "a time with its unit, such as 100ms"
	flags.BoolVar(&f.Cut, "cut", false, "Drop all packets, without an answer")
	flags.Func("delay", "Hold each packet for a `duration`, such as 100ms", flagInto(&f.Delay, parseDuration, wantDuration))
	flags.Func("jitter", "Vary the delay by up to a `duration`, either way", flagInto(&f.Jitter, parseDuration, wantDuration))
	flags.Func("loss", "Lose a `percentage` of the packets, such as 2%", flagInto(&f.Loss, parsePercentage, "0% to 100%, such as 2% or 0.5%"))
	flags.Func("rate", "Limit the line between two tasks to a `rate`, such as 8mbit",
		flagInto(&f.Rate, parseRate, "bits a second from 1kbit on, such as 500kbit, 8mbit or 1gbit"))
	flags.Func("seed", "Repeat the losses and the jitter of a `number` (default: a random one)", flagInto(&f.Seed, parseSeed, "a whole number from 0 on"))
	flags.BoolVar(&f.OneWay, "one-way", false, "Only the packets from FROM to TO")
	flags.Func("for", "End the fault after a `duration`, such as 30s", flagInto(&f.period, parsePeriod, "a time above 0 with its unit, such as 30s"))
}

// faultArgs wants two ends, and a command only behind "--".
func faultArgs(cmd *cobra.Command, args []string) error {
	ends := args
	if dash := cmd.ArgsLenAtDash(); dash >= 0 {
		ends = args[:dash]
	}
	if len(ends) == 2 {
		return nil
	}
	return cli.Exit(cli.ExitOwnFailure, fmt.Sprintf(`ovnd fault: want two ends, not %q. Quote a name with *, and put "--" before a command`, ends))
}

// run returns the exit status. An error has not been printed yet.
func (f *faultFlags) run(ctx context.Context, c *cli.CLI, command []string) (code int, err error) {
	api, err := c.API()
	if err != nil {
		return cli.ExitOwnFailure, err
	}
	defer api.Close()
	interrupted, stop := signal.NotifyContext(ctx, cli.StopSignals...)
	defer stop()
	request, abort := context.WithCancel(ctx)
	defer abort()
	opened := context.AfterFunc(interrupted, abort) // later a signal ends the fault in order
	made, err := f.open(request, api)
	opened()
	if err != nil {
		return cli.ExitOwnFailure, err
	}
	fmt.Fprintf(c.Out, "Fault %s.\n", made.Fault)

	lasts, end := context.WithTimeout(interrupted, f.period)
	defer end()
	ended := make(chan error, 1)
	go func() { ended <- keepFault(lasts, c, made) }()
	if len(command) > 0 {
		cmd := exec.Command(command[0], command[1:]...)
		cmd.Stdin, cmd.Stdout, cmd.Stderr = c.In, cli.Underlying(c.Out), cli.Underlying(c.Err)
		code, err = runProcess(cmd, cli.TerminalFile(c.In) != nil)
		end()
	}
	err = errors.Join(err, <-ended)
	if err != nil && code == 0 { // a test must not pass without its fault
		code = cli.ExitOwnFailure
	}
	return code, err
}

// open makes the fault. Bad input needs no node.
func (f *faultFlags) open(ctx context.Context, api *ovnd.Client) (*ovnd.Fault, error) {
	_, err := fault.New(types.Fault{FaultRequest: f.FaultRequest})
	if errors.Is(err, fault.ErrNoEffect) {
		return nil, errors.New("the fault has no effect: give --cut, or a --delay, --jitter, --loss or --rate above 0")
	}
	if err != nil {
		return nil, err
	}
	made, err := api.OpenFault(ctx, f.FaultRequest)
	if cerrdefs.IsNotFound(err) && strings.HasSuffix(err.Error(), "page not found") {
		return nil, errors.New(`only a manager with this version of ovnd can make a fault: run the command there, or "ovnd upgrade"`)
	}
	return made, err
}

// keepFault ends a fault when ctx ends, and returns when it has ended on all nodes. It fails if the fault ends before.
func keepFault(ctx context.Context, c *cli.CLI, f *ovnd.Fault) error {
	lost := make(chan error, 1)
	go func() { lost <- f.Wait(ctx, func(text string) { fmt.Fprintln(c.Err, "ovnd fault:", text) }) }()
	select {
	case err := <-lost:
		if err != nil {
			_ = f.Close() // it fails for the same reason
			return fmt.Errorf("the fault has ended early: %w", err)
		}
	case <-ctx.Done():
	}
	return f.Close()
}

// flagInto returns the function that reads the value of a flag. want says what it may be.
func flagInto[T any](to *T, parse func(string) (T, bool), want string) func(string) error {
	return func(text string) error {
		value, ok := parse(strings.ReplaceAll(text, " ", ""))
		if !ok {
			return errors.New("want " + want)
		}
		*to = value
		return nil
	}
}

func parseDuration(text string) (time.Duration, bool) {
	d, ok := cli.ParseDuration(strings.ToLower(text))
	return d, ok && text != "" && d >= 0
}

func parsePeriod(text string) (time.Duration, bool) {
	d, ok := parseDuration(text)
	return d, ok && d > 0
}

// parsePercentage wants the sign, except for 0: 0.5 could mean either.
func parsePercentage(text string) (share float64, ok bool) {
	number, hasSign := strings.CutSuffix(text, "%")
	percent, err := strconv.ParseFloat(number, 64)
	if !hasSign && percent != 0 {
		return 0, false
	}
	return percent / 100, err == nil && percent >= 0 && percent <= 100
}

// rateRE matches 8mbit, 8Mbit/s and 8Mbps. It does not match 8mbps, which tc reads as bytes.
var rateRE = regexp.MustCompile(`^([0-9]{1,10}(?:\.[0-9]+)?)(?:(?i:([kmg]?)bits?(?:/s)?)|([KMG])bps)$`)

func parseRate(text string) (bitsPerSecond uint64, ok bool) {
	parts := rateRE.FindStringSubmatch(text)
	if parts == nil {
		return 0, false
	}
	number, _ := strconv.ParseFloat(parts[1], 64) // it has only digits
	rate := math.Round(number * map[string]float64{"": 1, "k": 1e3, "m": 1e6, "g": 1e9}[strings.ToLower(parts[2]+parts[3])])
	return uint64(rate), rate >= fault.MinRate
}

func parseSeed(text string) (*uint64, bool) {
	seed, err := strconv.ParseUint(text, 10, 64)
	return &seed, err == nil
}
