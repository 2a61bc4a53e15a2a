package containers

import (
	"cmp"
	"context"
	"errors"
	"syscall"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/events"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/node/internal/workload"
)

// ContainerStop implements apiserver.ContainerBackend.
func (s *Store) ContainerStop(ctx context.Context, id string, opts model.StopOptions) error {
	if c := s.get(id); c != nil {
		return c.stop(ctx, opts)
	}
	return s.tasks.ContainerStop(ctx, id, opts)
}

// RestartContainer implements apiserver.StoredContainers. The restart continues if the client
// disconnects.
func (s *Store) RestartContainer(ctx context.Context, id string, opts model.StopOptions) error {
	c, err := s.find(id)
	if err != nil {
		return err
	}
	c.mu.Lock()
	c.restarts++
	c.mu.Unlock()
	defer c.finishRestart()
	if err := c.stop(context.WithoutCancel(ctx), opts); err != nil {
		return err
	}
	return s.StartContainer(ctx, id)
}

// finishRestart ends a client's restart. If the container does not run now, its end is final.
func (c *Container) finishRestart() {
	c.mu.Lock()
	c.restarts--
	ended := c.restarts == 0 && c.state == stateStopped && c.removal == removalNone
	if ended {
		c.publishLocked(events.ActionStop, nil) // its last event has promised a restart
	}
	remove := ended && c.rec.HostConfig.AutoRemove && c.beginRemovalLocked()
	c.mu.Unlock()
	if remove {
		c.warn("remove it", c.delete(true))
	}
}

// stop stops a container without a restart.
func (c *Container) stop(ctx context.Context, opts model.StopOptions) error {
	t, run, err := c.preventStarts(ctx, &opts)
	if t == nil {
		return err
	}
	if err := t.Stop(ctx, opts); err != nil {
		return err
	}
	if _, err := run.wait(ctx); err != nil {
		return err
	}
	c.publish(events.ActionStop, nil)
	return nil
}

// preventStarts records that a client wants the container to end, and returns as current does.
// stop is nil if the container may ignore that.
func (c *Container) preventStarts(ctx context.Context, stop *model.StopOptions) (*workload.Task, *run, error) {
	c.mu.Lock()
	if c.state == stateRestartPlanned && c.removal == removalNone {
		c.publishLocked(events.ActionStop, nil) // no process ends, so there is no other event
	}
	c.rec.Stopping = cmp.Or(stop, c.rec.Stopping)
	c.becomeUnwantedLocked()
	c.mu.Unlock()
	return c.current(ctx)
}

// current waits for a start in progress, and returns the container's task with its run. The
// task is nil if the container does not run.
func (c *Container) current(ctx context.Context) (*workload.Task, *run, error) {
	c.mu.Lock()
	starting := c.starting
	c.mu.Unlock()
	if starting != nil {
		select {
		case <-starting:
		case <-ctx.Done():
			return nil, nil, ctx.Err()
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.task, c.run, nil
}

// ContainerKill implements apiserver.ContainerBackend.
func (s *Store) ContainerKill(ctx context.Context, id string, sig syscall.Signal) error {
	c := s.get(id)
	if c == nil {
		return s.tasks.ContainerKill(ctx, id, sig)
	}
	c.mu.Lock()
	t, restarts, stopSignal := c.task, c.state.restarts(), c.rec.Config.StopSignal
	c.mu.Unlock()
	own, _ := workload.StopSignal(stopSignal) // an invalid one matches no signal
	switch {
	case t == nil && !restarts:
		return workload.NotRunning(id)
	case sig == unix.SIGKILL || sig == own:
		return c.kill(ctx, sig)
	case t == nil:
		return nil
	}
	return t.Kill(ctx, sig)
}

// kill sends a signal that is meant to end the container, which therefore ends restarts too.
// After SIGKILL it waits for the end.
func (c *Container) kill(ctx context.Context, sig syscall.Signal) error {
	var stop *model.StopOptions
	if sig == unix.SIGKILL {
		stop = &model.StopOptions{Signal: sig, Grace: new(time.Duration(0))}
	}
	t, run, err := c.preventStarts(ctx, stop)
	if t == nil {
		return err
	}
	if err := t.Kill(ctx, sig); err != nil || sig != unix.SIGKILL {
		return err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, workload.KillTimeout, errors.New("it did not end within "+workload.KillTimeout.String()))
	defer cancel()
	_, err = run.wait(ctx)
	return err
}

// ContainerWait implements apiserver.ContainerBackend.
func (s *Store) ContainerWait(id string, condition container.WaitCondition) (func(context.Context) (model.ExitStatus, error), error) {
	c := s.get(id)
	if c == nil {
		return s.tasks.ContainerWait(id, condition)
	}
	c.mu.Lock()
	run, active := c.run, c.state == stateRunning || c.state.restarts()
	c.mu.Unlock()
	return func(ctx context.Context) (model.ExitStatus, error) {
		switch {
		case condition == container.WaitConditionRemoved:
			select {
			case <-c.removed:
			case <-ctx.Done():
				return model.ExitStatus{}, ctx.Err()
			}
		case active || condition != container.WaitConditionNotRunning:
			defer c.record()     // it waits for the mutex, and so until the exit status is on the disk
			return run.wait(ctx) // as in Docker, this is the end even if it restarts
		}
		exit := c.record().Exit
		exit.Error = "" // a failed start was reported to the client that asked for it
		return exit, nil
	}, nil
}
