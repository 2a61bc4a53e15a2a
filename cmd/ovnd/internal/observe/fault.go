package observe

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

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/connect"
	"github.com/ovnd/ovnd/internal/policy/fault"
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
		Short: "Inject partitions, resets, latency or packet loss between services",
		Long: `Inject a fault between FROM and TO: services, tasks (db.1, or its host name),
commands or containers. TO may also be a host outside, by its name, address or
subnet. Commas make a group, and "*" stands for any text. A port limits the fault
to the flows of that port. Each direction gets the fault, so --delay 50ms
makes a round trip 100 ms longer.

One line is printed when the fault is in force on all nodes. It lasts until the
command ends, --for has passed, or you interrupt it. Then the number of
affected packets goes to the standard error. The exit status is the command's,
or 125 if the fault is refused or interrupted. Run it on a manager.`,
		Example: `  ovnd fault api db:5432 --delay 100ms --loss 2% -- go test ./...
  ovnd fault n1,n2 n3,n4,n5 --cut --for 30s
  ovnd fault api db:5432 --reset --for 1s
  ovnd fault api pay.example.com:443 --rate 8mbit --one-way`,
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
	flags.BoolVar(&f.Reset, "reset", false, "End the open connections, and refuse new ones")
	flags.Func("delay", "Hold each packet for a `duration`, such as 100ms", flagInto(&f.Delay, parseDuration, wantDuration))
	flags.Func("jitter", "Vary the delay by up to a `duration`, either way", flagInto(&f.Jitter, parseDuration, wantDuration))
	flags.Func("loss", "Lose a `percentage` of the packets, such as 2%", flagInto(&f.Loss, parsePercentage, "0% to 100%, such as 2% or 0.5%"))
	flags.Func("rate", "Limit the line between two tasks to a `rate`, such as 8mbit",
		flagInto(&f.Rate, parseRate, "bits a second from 1kbit on, such as 500kbit, 8mbit or 1gbit"))
	flags.Func("seed", "The `number` from which losses and jitter are derived, to repeat a run (default: a random one)", flagInto(&f.Seed, parseSeed, "a whole number from 0 on"))
	flags.BoolVar(&f.OneWay, "one-way", false, "Affect only the packets from FROM to TO")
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
	return cli.Exit(cli.ExitOwnFailure, fmt.Sprintf(`ovnd fault: expected FROM and TO, not %q. Quote a name with *, write a group without spaces, and put "--" before a command`, ends))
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
		code, err = connect.RunProcess(cmd, cli.TerminalFile(c.In) != nil)
		end()
	}
	lost := <-ended
	if lost != nil || err != nil && code == 0 { // without its fault, the result of a test means nothing
		code = cli.ExitOwnFailure
	}
	return code, errors.Join(err, lost)
}

// open makes the fault. Bad input needs no node.
func (f *faultFlags) open(ctx context.Context, api *ovnd.Client) (*ovnd.Fault, error) {
	_, err := fault.New(types.Fault{FaultRequest: f.FaultRequest})
	if errors.Is(err, fault.ErrNoEffect) {
		return nil, errors.New("the fault has no effect: give --cut, --reset, or a --delay, --jitter, --loss or --rate above 0")
	}
	if err != nil {
		return nil, err
	}
	made, err := api.OpenFault(ctx, f.FaultRequest)
	if errors.Is(err, ovnd.ErrUnknownCall) {
		return nil, errors.New(`a guest cannot inject a fault: run the command on a manager`)
	}
	return made, err
}

// keepFault ends a fault when ctx ends, and prints its report when it has ended on all nodes. It fails if the fault has
// not held until then.
func keepFault(ctx context.Context, c *cli.CLI, f *ovnd.Fault) error {
	say := func(text string) { fmt.Fprintln(c.Err, "ovnd fault:", text) }
	if err := f.Wait(ctx, say); err != nil {
		_ = f.Close() // it fails for the same reason
		return fmt.Errorf("the fault has ended early: %w", err)
	}
	report, err := f.End()
	if err != nil {
		return fmt.Errorf("fault injection was interrupted: %s", cli.WithoutDaemon(err))
	}
	for _, line := range describeReport(f.FaultRequest, report) {
		say(line)
	}
	return nil
}

// describeReport returns the lines that say what a fault has done.
func describeReport(f types.FaultRequest, r types.FaultReport) []string {
	met := fmt.Sprintf("the fault met %d packets", r.Packets)
	if r.Packets == 1 {
		met = "the fault met 1 packet"
	}
	switch {
	case r.Dropped > 0 && f.Reset:
		met += fmt.Sprintf(", and refused %d", r.Dropped)
	case r.Dropped > 0:
		met += fmt.Sprintf(", and dropped %d", r.Dropped)
	}
	if r.Packets == 0 {
		met = fmt.Sprintf(`warning: the fault met no packet, so it had no effect. "ovnd flows" shows whether %s talks to %s, and on which port`, f.From, f.To)
	}
	if r.Overflowed == 0 {
		return []string{met}
	}
	return []string{met, fmt.Sprintf("warning: the fault's queue was full, so it lost %d packets instead of delaying them: send less, or shorten the delay", r.Overflowed)}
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
