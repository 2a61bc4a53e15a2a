package workload

import (
	"context"
	"fmt"
	"syscall"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/container"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// A Backend presents tasks as containers of Docker's API. It lists those of services and
// commands; it leaves those of containers to their owner. It implements apiserver.ContainerBackend.
type Backend struct{ runner *Runner }

// Backend returns the runner as Docker's API uses it.
func (r *Runner) Backend() Backend { return Backend{r} }

// Containers implements apiserver.ContainerBackend.
func (b Backend) Containers() []model.Container {
	tasks := b.runner.all()
	list := make([]model.Container, 0, len(tasks))
	for _, t := range tasks {
		if t.owner != ownerContainer {
			list = append(list, t.describe())
		}
	}
	return list
}

func (b Backend) find(id string) (*Task, error) {
	if t := b.runner.Task(id); t != nil {
		return t, nil
	}
	return nil, cerrdefs.ErrNotFound.WithMessage("No such container: " + id)
}

// running returns a task whose command runs. It waits a moment for an init that has not
// connected yet.
func (b Backend) running(ctx context.Context, id string) (*Task, error) {
	t, err := b.find(id)
	if err != nil {
		return nil, err
	}
	if err := t.callInit(ctx, func(*sandbox.Session) error { return nil }); err != nil {
		return nil, err
	}
	switch session := t.initSession(); {
	case session == nil, wakeup.Closed(session.Exited()):
		return nil, NotRunning(id)
	case wakeup.Closed(session.Done()):
		return nil, NotConnected(id)
	case !wakeup.Closed(session.Started()):
		return nil, NotRunning(id)
	}
	return t, nil
}

// ContainerLogs implements apiserver.ContainerBackend.
func (b Backend) ContainerLogs(ctx context.Context, id string, opts model.LogOptions, each func(model.LogLine) error) error {
	t, err := b.find(id)
	if err != nil {
		return err
	}
	if t.owner == ownerCommand {
		return cerrdefs.ErrNotImplemented.WithMessage("`ovnd run` writes to its terminal and keeps no log")
	}
	return b.runner.Logs(ctx, id, t.spec.Log, opts, t.ended, each)
}

// ContainerStop implements apiserver.ContainerBackend. The swarm replaces a service's task.
func (b Backend) ContainerStop(ctx context.Context, id string, opts model.StopOptions) error {
	t, err := b.running(ctx, id)
	if err != nil {
		return err
	}
	return t.shutDown(ctx, opts)
}

// ContainerKill implements apiserver.ContainerBackend.
func (b Backend) ContainerKill(ctx context.Context, id string, sig syscall.Signal) error {
	t, err := b.running(ctx, id)
	if err != nil {
		return err
	}
	return t.Kill(ctx, sig)
}

// ContainerWait implements apiserver.ContainerBackend. A task never starts a second time, so the
// next exit is the last one.
func (b Backend) ContainerWait(id string, condition container.WaitCondition) (func(context.Context) (model.ExitStatus, error), error) {
	t, err := b.find(id)
	if err != nil {
		return nil, err
	}
	if t.owner == ownerCommand && t.initSession() == nil {
		return nil, cerrdefs.ErrConflict.WithMessage(fmt.Sprintf("container %s has not started yet", id))
	}
	return func(ctx context.Context) (model.ExitStatus, error) {
		exit, err := t.Wait(ctx)
		if err != nil || condition != container.WaitConditionRemoved || t.owner == ownerCommand {
			return exit, err
		}
		select {
		case <-t.removed:
			return exit, nil
		case <-ctx.Done():
			return exit, ctx.Err()
		}
	}, nil
}

// ContainerProcesses implements apiserver.ContainerBackend.
func (b Backend) ContainerProcesses(id string) ([]int, error) {
	t, err := b.running(context.Background(), id)
	if err != nil {
		return nil, err
	}
	return processesBelow(t.liveInit()), nil
}
