// Package health runs the health check of a task, with Docker's rules:
//
//	starting ──probe succeeds──► healthy ──Retries failures in a row──► unhealthy
//	    └── Retries failures in a row, ──► unhealthy ──probe succeeds──► healthy
//	        those of the start period
//	        not counted
//
// The first probe comes one interval after the start; each interval is counted
// from the end of the probe before. While a task is starting and its start
// period lasts, the start interval holds instead.
//
// A check that cannot start for lack of resources does not count as failed, unless the task has used up its
// --limit-pids.
package health

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ovnd/ovnd/internal/proc/budget"
)

// Docker's defaults.
const (
	DefaultInterval      = 30 * time.Second
	DefaultTimeout       = 30 * time.Second
	DefaultStartInterval = 5 * time.Second
	DefaultRetries       = 3
)

const (
	maxLog    = 5    // results that a State keeps
	maxOutput = 4096 // bytes of a probe's output that a Result keeps
)

// ExitUnknown is the exit code of a probe that timed out or could not be run.
const ExitUnknown = -1

// A Config configures the probes. The zero value has Docker's defaults.
type Config struct {
	Interval      time.Duration // between probes; 0: 30 s
	Timeout       time.Duration // of one probe; 0: 30 s
	StartPeriod   time.Duration // after Started, in which failures do not count; 0: none
	StartInterval time.Duration // between probes in the start period; 0: 5 s
	Retries       int           // failures in a row that make a task unhealthy; 0: 3

	// Started is the start time of the task; zero: the time when Run is called. With
	// it, a restarted node does not give its tasks a new start period.
	Started time.Time
}

func (c Config) withDefaults() Config {
	set := func(d *time.Duration, to time.Duration) {
		if *d <= 0 {
			*d = to
		}
	}
	set(&c.Interval, DefaultInterval)
	set(&c.Timeout, DefaultTimeout)
	set(&c.StartPeriod, 0)
	set(&c.StartInterval, DefaultStartInterval)
	if c.Retries <= 0 {
		c.Retries = DefaultRetries
	}
	if c.Started.IsZero() {
		c.Started = time.Now()
	}
	return c
}

// A Status has the same text as in Docker.
type Status string

// The statuses of a task with a health check.
const (
	Starting  Status = "starting"
	Healthy   Status = "healthy"
	Unhealthy Status = "unhealthy"
)

// A Result is the result of one probe.
type Result struct {
	Start, End time.Time
	ExitCode   int // 0: healthy; ExitUnknown if there is none
	Output     string
}

// A State summarises the probes so far.
type State struct {
	Status        Status
	FailingStreak int      // failures in a row
	Log           []Result // the last five, oldest first
}

// Run probes until ctx ends, and then returns nil. It calls onChange with the first
// state, which is starting, and after every probe, one call at a time. The callee owns
// the state.
//
// The context of a probe ends with ctx, or when the probe takes too long. The probe has
// to return soon after that: Run waits for it, so that probes do not accumulate. Its
// output may be truncated. An error means that the probe could not be run, which counts
// as a failure unless the machine was short of descriptors, memory or processes. A probe that
// returns context.Canceled has no result.
func Run(ctx context.Context, cfg Config, probe func(ctx context.Context) (exitCode int, output string, err error), onChange func(State)) error {
	cfg = cfg.withDefaults()
	state := State{Status: Starting}
	onChange(state)
	timer := time.NewTimer(cfg.wait(state.Status))
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-timer.C:
		}
		result, err := cfg.probe(ctx, probe)
		if ctx.Err() != nil {
			return nil // the probe was interrupted, so it has no result
		}
		switch {
		case errors.Is(err, context.Canceled):
		case budget.IsShortage(err):
			state = state.logged(result) // it says nothing about the task
		default:
			state = cfg.next(state, result)
		}
		onChange(state)
		timer.Reset(cfg.wait(state.Status))
	}
}

// wait returns the time until the next probe. It does not exceed the end of the start
// period, so that a long start interval does not delay the regular probes.
func (c Config) wait(status Status) time.Duration {
	left := c.StartPeriod - time.Since(c.Started)
	if status == Starting && left > 0 {
		return min(c.StartInterval, left)
	}
	return c.Interval
}

// probe runs one probe. It returns its error too.
func (c Config) probe(ctx context.Context, probe func(context.Context) (int, string, error)) (Result, error) {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	r := Result{Start: time.Now()}
	code, output, err := probe(ctx)
	r.End = time.Now()
	switch {
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		r.ExitCode = ExitUnknown
		r.Output = fmt.Sprintf("Health check exceeded timeout (%v)", c.Timeout)
		if output != "" {
			r.Output += ": " + cut(output)
		}
	case err != nil:
		r.ExitCode, r.Output = ExitUnknown, cut(err.Error())
	default:
		r.ExitCode, r.Output = code, cut(output)
	}
	return r, err
}

func cut(output string) string {
	if len(output) > maxOutput {
		return output[:maxOutput] + "..."
	}
	return output
}

// logged returns s with a result in its log.
func (s State) logged(r Result) State {
	keep := s.Log[max(0, len(s.Log)-maxLog+1):]
	s.Log = append(append(make([]Result, 0, maxLog), keep...), r)
	return s
}

// next returns the state after a result.
func (c Config) next(s State, r Result) State {
	s = s.logged(r)
	if r.ExitCode == 0 {
		s.Status, s.FailingStreak = Healthy, 0
		return s
	}
	if s.Status == Starting && r.Start.Sub(c.Started) < c.StartPeriod {
		return s
	}
	s.FailingStreak++
	if s.FailingStreak >= c.Retries {
		s.Status = Unhealthy
	}
	return s
}

// Command returns a probe's command, from the Test of a Docker health check:
//
//	(nothing), NONE             ok is false: there is no check
//	CMD, program, arguments…    the program
//	CMD-SHELL, command          the command, by /bin/sh -c
func Command(test []string) (args []string, ok bool, err error) {
	if len(test) == 0 {
		return nil, false, nil
	}
	switch kind := test[0]; kind {
	case "NONE":
		if len(test) > 1 {
			return nil, false, errors.New("health check NONE takes no command: drop one of them (--no-healthcheck, --health-cmd)")
		}
		return nil, false, nil
	case "CMD":
		args = append(args, test[1:]...)
	case "CMD-SHELL":
		if len(test) > 1 {
			args = append([]string{"/bin/sh", "-c"}, test[1:]...)
		}
	default:
		return nil, false, fmt.Errorf("health check of kind %q: want NONE, CMD or CMD-SHELL", kind)
	}
	if len(args) == 0 || args[0] == "" {
		return nil, false, fmt.Errorf("health check %s has no command: give one with --health-cmd, or NONE", test[0])
	}
	return args, true, nil
}
