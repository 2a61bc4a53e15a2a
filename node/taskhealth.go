package node

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/moby/moby/api/types/events"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/cluster"
	"github.com/ovnd/ovnd/node/images"
	"github.com/ovnd/ovnd/node/internal/subsystem"
	"github.com/ovnd/ovnd/sandbox"
	"github.com/ovnd/ovnd/sandbox/health"
)

// maxProbeOutput is how much of a health command's output is kept, in bytes,
// as Docker does.
const maxProbeOutput = 4096

// probeOutputTimeout limits the wait for the output of a health command that has ended.
const probeOutputTimeout = time.Second

// watchHealth starts the health check of a task unless it runs already. It
// reports whether the task has one.
func (t *taskRunner) watchHealth(st *sandboxState) bool {
	cfg, check, ok := healthCheck(st)
	if !ok {
		return false
	}
	_, cfg.Started = st.session.Command() // so that a restart of the node does not begin the start period again
	t.sandboxes.mu.Lock()
	defer t.sandboxes.mu.Unlock()
	if st.task.health != nil || st.ended() {
		return true
	}
	st.task.health = subsystem.Start(context.Background(), "health of "+st.Spec.Name, func(ctx context.Context) error {
		return health.Run(ctx, cfg, check, func(state health.State) { t.healthChanged(st, state) })
	})
	return true
}

// waitHealthy waits until a task may get traffic.
func (t *taskRunner) waitHealthy(ctx context.Context, st *sandboxState) error {
	if !t.watchHealth(st) {
		return t.waitListening(ctx, st)
	}
	select {
	case <-st.task.healthy:
		return nil
	case <-st.task.unhealthy:
		return cluster.ErrUnhealthy
	case <-st.task.gone:
		return t.exitOf(st).Err()
	case <-ctx.Done():
		return ctx.Err()
	}
}

// healthCheck returns the health check of a task; ok is false if it has none.
func healthCheck(st *sandboxState) (cfg health.Config, check func(context.Context) (int, string, error), ok bool) {
	h := st.Task.Task.Health
	if h == nil {
		return sidecarHealth, sidecarProbe(st.Task), st.Task.Task.Command == images.Sidecar
	}
	args, ok, err := health.Command(h.Test)
	if err != nil || !ok {
		return cfg, nil, false // refused where the service was created, or switched off
	}
	cfg = health.Config{
		Interval: h.Interval, Timeout: h.Timeout, StartPeriod: h.StartPeriod,
		StartInterval: h.StartInterval, Retries: h.Retries,
	}
	session := st.session
	return cfg, func(ctx context.Context) (int, string, error) { return probe(ctx, session, args) }, true
}

// healthChanged records the result of each check.
func (t *taskRunner) healthChanged(st *sandboxState, now health.State) {
	before := st.task.checks.Swap(&now)
	if before != nil && before.Status == now.Status {
		return
	}
	switch now.Status {
	case health.Healthy:
		st.task.once.healthy.Do(func() { close(st.task.healthy) })
		t.sandboxes.announce(st, events.ActionHealthStatusHealthy, nil)
	case health.Unhealthy:
		st.task.once.unhealthy.Do(func() { close(st.task.unhealthy) })
		t.sandboxes.announce(st, events.ActionHealthStatusUnhealthy, nil)
	}
}

// probe runs a health command in a sandbox.
func probe(ctx context.Context, session *sandbox.Session, args []string) (code int, output string, err error) {
	r, w, err := outputPipe()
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
	if err != nil {
		_ = p.Signal(unix.SIGKILL) // it timed out
		return 0, "", err
	}
	_ = r.SetReadDeadline(time.Now().Add(probeOutputTimeout)) // a child that it left may keep the pipe open
	return exit.Code, string(<-text), nil
}
