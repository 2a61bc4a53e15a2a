package containers

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/events"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/node/internal/overlay"
	"github.com/ovnd/ovnd/node/internal/workload"
)

const (
	// startTimeout limits the start of a container once its task is prepared.
	startTimeout = time.Minute
	// exitStartFailed is Docker's exit code if a start fails before the command is tried.
	exitStartFailed = 128
)

// StartContainer implements apiserver.StoredContainers. The start continues if the client
// disconnects.
func (s *Store) StartContainer(ctx context.Context, id string) error {
	c, err := s.find(id)
	if err != nil {
		return err
	}
	c.mu.Lock()
	c.becomeWantedLocked()
	c.mu.Unlock()
	if err := s.NeedSwarm(); err != nil {
		return err
	}
	return c.start(context.WithoutCancel(ctx))
}

// NeedSwarm starts a swarm if the node has left its own, because containers use the
// swarm's networks.
func (s *Store) NeedSwarm() error {
	s.joining.Lock()
	defer s.joining.Unlock()
	if _, err := s.cfg.Runner.Membership(); !errors.Is(err, overlay.ErrNoSwarm) {
		return err
	}
	s.log.Info("starting a swarm, because a container needs networks")
	return s.cfg.NewSwarm()
}

// restart starts a container whose restart is planned.
func (c *Container) restart() {
	c.mu.Lock()
	planned := c.state == stateRestartPlanned && !c.store.stopping.Load()
	c.mu.Unlock()
	if planned {
		c.warn("restart", c.start(context.Background()))
	}
}

// start runs a new task, unless the container has one. If that fails and the container was
// created with --rm, start removes it.
func (c *Container) start(ctx context.Context) error {
	c.op.Lock()
	rec, err := c.beginStart()
	if rec == nil {
		c.op.Unlock()
		return err
	}
	t, output, err := c.runTask(ctx, rec)
	if err == nil {
		c.started(t)
		c.op.Unlock()
		go c.supervise(t, output)
		return nil
	}
	exit, err := startFailure(err)
	remove := c.exited(exit)
	c.op.Unlock()
	if remove {
		c.warn("remove it", c.delete(true))
	}
	return err
}

// beginStart returns the record to start the container from, or nil if it should not start.
func (c *Container) beginStart() (*record, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.removal != removalNone:
		return nil, cerrdefs.ErrConflict.WithMessage("container is marked for removal and cannot be started")
	case c.store.stopping.Load():
		return nil, cerrdefs.ErrUnavailable.WithMessage("the node is stopping")
	case !c.becomeStartingLocked():
		return nil, nil
	}
	c.rec.Starting, c.rec.Stopping = true, nil
	c.saveLocked()
	return new(c.rec), nil
}

// runTask prepares and starts a task. output is closed when clients have got all its output.
func (c *Container) runTask(ctx context.Context, rec *record) (t *workload.Task, output <-chan struct{}, err error) {
	req, err := c.store.request(rec)
	if err != nil {
		return nil, nil, err
	}
	c.shareTmpfs(ctx, rec, req.Spec.Mounts)
	if t, err = c.store.cfg.Runner.Prepare(ctx, req); err != nil {
		return nil, nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	files, output, err := c.console.begin()
	if err == nil {
		err = t.Start(ctx, files)
		closeConsole(files)
	}
	if err == nil {
		return t, output, nil
	}
	if t.Abort(); output != nil {
		<-output
	}
	c.warn("remove its task", t.Remove())
	return nil, nil, err
}

// started records that the container's command runs.
func (c *Container) started(t *workload.Task) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.becomeRunningLocked(t)
	c.startedLocked(t)
}

func (c *Container) startedLocked(t *workload.Task) {
	c.rec.Starting = false
	c.rec.StartedAt, c.rec.Ports, c.rec.Up, c.rec.Exit = t.Started(), t.Ports(), true, model.ExitStatus{}
	c.saveLocked()
	c.publishLocked(events.ActionStart, nil)
}

// startFailure returns the exit status of a container whose start has failed, and the error
// in Docker's words.
func startFailure(err error) (model.ExitStatus, error) {
	if port, ok := errors.AsType[workload.PortError](err); ok {
		err = portFailure(port)
	}
	failed, ok := errors.AsType[*workload.StartError](err)
	switch {
	case !ok:
		return model.ExitStatus{Code: exitStartFailed, Error: err.Error()}, err
	case failed.Exit.Code == sandbox.ExitFailure: // not the program's fault, but for example that of --user
		return model.ExitStatus{Code: exitStartFailed, Error: err.Error()}, cerrdefs.ErrInvalidArgument.WithMessage(err.Error())
	}
	text := "failed to create task for container: " + err.Error()
	if denied := unix.EACCES.Error(); failed.Exit.Code == sandbox.ExitNotExecutable && !strings.Contains(text, denied) {
		text += ": " + denied // clients derive the exit code from it
	}
	return model.ExitStatus{Code: failed.Exit.Code, Error: err.Error()}, cerrdefs.ErrInvalidArgument.WithMessage(text)
}

// supervise waits for the end of the container's task. output may be nil.
func (c *Container) supervise(t *workload.Task, output <-chan struct{}) {
	if <-t.Ended(); output != nil {
		<-output
	}
	exit := t.Exit()
	c.warn("remove its task", t.Remove())
	if c.exited(exit) {
		c.warn("remove it", c.delete(true))
	}
}

// exited records the end of a run. It reports whether the caller has to delete the container.
func (c *Container) exited(exit model.ExitStatus) (remove bool) {
	c.releaseTmpfs()
	c.mu.Lock()
	defer c.mu.Unlock()
	defer c.saveLocked()
	if c.state != stateStarting { // a client learns of its failed start
		c.publishEndLocked(exit)
	}
	if c.state == stateRunning {
		return c.becomeExitedLocked(exit)
	}
	// Waiting clients get the code alone: the call that started the container has the error.
	remove = c.becomeExitedLocked(model.ExitStatus{Code: exit.Code})
	c.rec.Exit = exit
	return remove
}

// publishEndLocked publishes the end of a run. The caller changes the state before it releases the mutex: Compose
// inspects the container after this event, and waits for a restart if it still runs.
func (c *Container) publishEndLocked(exit model.ExitStatus) {
	if exit.OOMKilled {
		c.publishLocked(events.ActionOOM, nil)
	}
	c.publishLocked(events.ActionDie, map[string]string{"exitCode": strconv.Itoa(exit.Code)})
}
