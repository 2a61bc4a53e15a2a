package workload

import (
	"context"
	"errors"
	"io"
	"sync/atomic"
	"time"

	"github.com/moby/moby/api/types/events"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/cluster"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/internal/sandbox/health"
	"github.com/ovnd/ovnd/internal/wakeup"
	"github.com/ovnd/ovnd/node/internal/overlay"
	"github.com/ovnd/ovnd/node/internal/subsystem"
)

// maxProbeOutput is how much of a health command's output is kept, in bytes,
// as Docker does.
const maxProbeOutput = 4096

// probeOutputTimeout limits the wait for the output of a health command that has ended.
const probeOutputTimeout = time.Second

// killedOutputTimeout is the same for a command that timed out. Its output was read while it ran.
const killedOutputTimeout = 50 * time.Millisecond

// A checkFunc runs one health check.
type checkFunc = func(context.Context) (code int, output string, err error)

// A taskHealth has the results of a task's health check. It takes no lock, because the check is stopped under Task.mu.
type taskHealth struct {
	info    *taskInfo
	overlay *overlay.Overlay

	last      atomic.Pointer[health.State] // nil before the first check
	nameWait  atomic.Pointer[nameWait]     // nil: none
	healthy   chan struct{}                // closed when the check has succeeded
	unhealthy chan struct{}                // closed when the check has failed for good
}

// hasHealthCheck reports whether the task has a health check. A sidecar whose service has none gets sidecarHealth.
func (t *taskInfo) hasHealthCheck() bool {
	if t.spec.Health == nil {
		return t.isSidecar()
	}
	_, isOn, err := health.Command(t.spec.Health.Test) // an invalid one was refused where the service was created
	return isOn && err == nil
}

// startHealthCheckLocked starts the health check of a running task, if it has one that does
// not run yet.
func (t *Task) startHealthCheckLocked() {
	if !t.hasHealthCheck() || t.proc.checker != nil || !t.state.live() {
		return
	}
	cfg, check := t.healthCheckLocked()
	cfg.Started = t.proc.started // so that a restart of the node does not begin the start period again
	check = t.pause.unlessPaused(check, t.owner == ownerService && !t.state.wasReady(), t.health.healthy)
	t.proc.checker = subsystem.Start(context.Background(), "health of "+t.Name(), func(ctx context.Context) error {
		return health.Run(ctx, cfg, check, t.health.changed)
	})
}

// healthCheckLocked returns the health check of a task that has one.
func (t *Task) healthCheckLocked() (cfg health.Config, check checkFunc) {
	h := t.spec.Health
	if h == nil {
		return sidecarHealth, t.sidecarCheckLocked()
	}
	args, _, _ := health.Command(h.Test) // hasHealthCheck has checked it
	cfg = health.Config{
		Interval: h.Interval, Timeout: h.Timeout, StartPeriod: h.StartPeriod,
		StartInterval: h.StartInterval, Retries: h.Retries,
	}
	if t.runner.cfg.Node.Test.Active() && cfg.Interval == 0 && cfg.StartPeriod == 0 {
		cfg.StartPeriod = health.DefaultInterval // so a test need not wait for that interval. No failure counts earlier
	}
	session := t.proc.session
	return cfg, func(ctx context.Context) (int, string, error) {
		code, output, err := probe(ctx, session, args)
		if errors.Is(err, sandbox.ErrEnded) || wakeup.Closed(session.Exited()) {
			return 0, "", context.Canceled // so the last result is one of the running task
		}
		if errors.Is(err, unix.EAGAIN) && t.spec.Limits.PIDs > 0 {
			err = errors.New(err.Error()) // no shortage of the machine: the task has used up its own processes
		}
		return code, output, err
	}
}

// changed records the result of each check. Only the checker's goroutine calls it.
func (h *taskHealth) changed(now health.State) {
	before := h.last.Swap(&now)
	if before != nil && before.Status == now.Status {
		return
	}
	reached, action := h.healthy, events.ActionHealthStatusHealthy
	if now.Status == health.Unhealthy {
		reached, action = h.unhealthy, events.ActionHealthStatusUnhealthy
	} else if now.Status != health.Healthy {
		return
	}
	if !wakeup.Closed(reached) {
		close(reached)
	}
	h.info.publish(action, nil)
}

// waitHealthy waits until a running task may get traffic.
func (t *Task) waitHealthy(ctx context.Context) error {
	if !t.hasHealthCheck() {
		// A program that has failed by now is not reported as running first, or its dependents would start.
		if err := t.waitListening(ctx); err != nil || !t.hasEnded() {
			return err
		}
		return t.Exit().Err()
	}
	select {
	case <-t.health.healthy:
		return nil
	case <-t.health.unhealthy:
		return cluster.ErrUnhealthy
	case <-t.ended:
		return t.Exit().Err()
	case <-ctx.Done():
		return ctx.Err()
	}
}

// probe runs a health command in a sandbox.
func probe(ctx context.Context, session *sandbox.Session, args []string) (code int, output string, err error) {
	r, w, err := OutputPipe()
	if err != nil {
		return 0, "", err
	}
	defer func() { _ = r.Close() }()
	p, err := session.Exec(ctx, sandbox.Exec{Args: args, Stdout: w, Stderr: w})
	if err := errors.Join(err, w.Close()); err != nil {
		return 0, "", err
	}
	text := make(chan []byte, 1)
	go func() {
		b, _ := io.ReadAll(io.LimitReader(r, maxProbeOutput))
		text <- b
		_, _ = io.Copy(io.Discard, r) // so that the command does not block
	}()
	exit, err := p.Wait(ctx)
	linger := probeOutputTimeout
	if err != nil {
		_ = p.Signal(unix.SIGKILL) // it timed out
		linger = killedOutputTimeout
	}
	_ = r.SetReadDeadline(time.Now().Add(linger)) // a child that it left may keep the pipe open
	return exit.Code, string(<-text), err
}
