// Command stress runs tests many times, several at once, and stops their processes at random moments, as a busy
// machine does. That finds races in the product, and tests that assume a speed.
//
//	stress [FLAG...] [PACKAGE...]
//
// Without packages it takes the tests that a change touches: the changed tests of a package if nothing else has
// changed there, and otherwise all its tests. The change is everything since -base, committed or not.
//
// It runs the tier of CI, or the one in OVND_TIER. It keeps the log of each failed run, and then exits with status 1.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"syscall"
	"time"
)

func main() {
	var r runner
	base := flag.String("base", "", "`commit` before the change (default: the upstream branch, or the last commit if that leaves no change)")
	pattern := flag.String("run", "", "run only the tests that match this `regexp`")
	flag.IntVar(&r.count, "count", 20, "runs of each package")
	flag.IntVar(&r.copies, "p", 2*runtime.NumCPU(), "runs at once")
	flag.DurationVar(&r.pause, "pause", 1200*time.Millisecond, "length of a pause")
	flag.DurationVar(&r.every, "every", 3*time.Second, "mean time between a run's pauses")
	flag.DurationVar(&r.timeout, "timeout", 20*time.Minute, "time after which a run counts as hung")
	flag.BoolVar(&r.race, "race", false, "use the race detector")
	flag.Parse()
	if err := run(&r, *base, *pattern, flag.Args()); err != nil {
		fmt.Fprintln(os.Stderr, "stress:", err)
		os.Exit(1)
	}
}

func run(r *runner, base, pattern string, packages []string) error {
	if r.count < 1 || r.copies < 1 || r.every <= 0 {
		return errors.New("-count, -p and -every must be above zero")
	}
	targets, err := choose(base, packages)
	if err != nil {
		return err
	}
	if len(targets) == 0 {
		return errors.New("no test to run: name packages, or an earlier commit with -base")
	}
	if r.dir, err = os.MkdirTemp("", "ovnd-stress-"); err != nil {
		return err
	}
	defer os.Remove(r.dir) // unless it has logs
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	var all error
	for _, t := range targets {
		if pattern != "" {
			t.pattern = pattern
		}
		if all = errors.Join(all, r.stress(ctx, t)); ctx.Err() != nil {
			return errors.Join(all, errors.New("interrupted"))
		}
	}
	return all
}
