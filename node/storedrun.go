package node

import (
	"context"
	"errors"
	"math"
	"strings"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/events"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/api"
	"github.com/ovnd/ovnd/node/internal/subsystem"
	"github.com/ovnd/ovnd/node/overlay"
	"github.com/ovnd/ovnd/sandbox"
	"github.com/ovnd/ovnd/sandbox/cgroup"
)

const (
	// storedStartTimeout limits the start of a container once its image is unpacked.
	storedStartTimeout = time.Minute
	// Docker's delays between two restarts. After a run of some length the delay starts
	// again at the first.
	firstRestartDelay = 100 * time.Millisecond
	lastRestartDelay  = time.Minute
	restartReset      = 10 * time.Second
)

// Exit codes of containers that could not be started, as Docker's.
const exitStartFailed = 128

// StartContainer implements api.StoredContainers. The start continues if the client
// disconnects.
func (c *storedContainers) StartContainer(ctx context.Context, id string) error {
	s, err := c.find(id)
	if err != nil {
		return err
	}
	c.mu.Lock()
	if s.st == nil {
		c.cancelRetryLocked(s)
		s.Stopped, s.again, s.RestartCount, s.delay = false, false, 0, 0
	}
	c.mu.Unlock()
	if err := c.needSwarm(); err != nil {
		return err
	}
	return c.start(context.WithoutCancel(ctx), s)
}

// needSwarm starts a swarm if the node has left its own, because containers use the
// swarm's networks.
func (c *storedContainers) needSwarm() error {
	c.joining.Lock()
	defer c.joining.Unlock()
	if _, err := c.sandboxes.inSwarm(); !errors.Is(err, overlay.ErrNoSwarm) {
		return err
	}
	c.log.Info("starting a swarm, because a container needs networks")
	return c.newSwarm()
}

func (c *storedContainers) cancelRetryLocked(s *storedContainer) {
	if s.retry != nil {
		s.retry.Stop()
		s.retry = nil
	}
}

// start starts a stopped container. If that fails and the container was created with
// --rm, start removes it.
func (c *storedContainers) start(ctx context.Context, s *storedContainer) error {
	s.op.Lock()
	if wanted, err := c.beginStart(s); !wanted {
		s.op.Unlock()
		return err
	}
	err := c.run(ctx, s)
	code, remove := c.endStart(s, err)
	s.op.Unlock()
	if err == nil {
		return nil
	}
	if remove {
		c.delete(s, true)
	}
	if code == exitStartFailed {
		return err
	}
	text := "failed to create task for container: " + err.Error()
	if denied := unix.EACCES.Error(); code == sandbox.ExitNotExecutable && !strings.Contains(text, denied) {
		text += ": " + denied // clients derive the exit code from it
	}
	return cerrdefs.ErrInvalidArgument.WithMessage(text)
}

// beginStart reports whether the container should be started. Calls that stop or remove
// it meanwhile wait for endStart.
func (c *storedContainers) beginStart(s *storedContainer) (wanted bool, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case s.removing:
		return false, cerrdefs.ErrConflict.WithMessage("container is marked for removal and cannot be started")
	case c.stopping:
		return false, cerrdefs.ErrUnavailable.WithMessage("the node is stopping")
	case s.st != nil || s.Stopped: // stopped by a later call
		return false, nil
	}
	s.starting = make(chan struct{})
	return true, nil
}

// endStart records the result of a start, and plans another attempt if a restart
// failed. It returns the exit code of a failure, and whether the container must be
// removed.
func (c *storedContainers) endStart(s *storedContainer, failure error) (code int, remove bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	close(s.starting)
	s.starting = nil
	if failure == nil {
		return 0, false
	}
	code = exitStartFailed
	if exit, ok := errors.AsType[interface {
		error
		ExitCode() int
	}](failure); ok {
		code = exit.ExitCode()
	}
	s.Exit = api.ExitStatus{Code: code} // waiting clients get the error from the start
	again := s.again && !c.stopping && s.wantsRestart()
	s.again, s.Up = false, again
	if again {
		c.retryLocked(s, 0)
	}
	c.endRunLocked(s)
	s.Exit.Error = failure.Error()
	c.saveLocked(s)
	remove = s.HostConfig.AutoRemove && !s.removing
	s.removing = s.removing || remove
	return code, remove
}

// endRunLocked tells waiting clients how a run has ended.
func (c *storedContainers) endRunLocked(s *storedContainer) {
	s.exited.status = s.Exit
	close(s.exited.done)
	s.exited = newExit()
	c.saveLocked(s)
}

// run creates a container's sandbox and starts its command.
func (c *storedContainers) run(ctx context.Context, s *storedContainer) error {
	if err := c.tasks.checkContainers(); err != nil {
		return cerrdefs.ErrUnavailable.WithMessage(err.Error())
	}
	img, err := c.images.ByManifest(s.Manifest)
	if err != nil {
		return err
	}
	task, spec, err := c.taskOf(s)
	if err != nil {
		return err
	}
	cmd := sandbox.Task{
		Ulimits: taskUlimits(task), Sysctls: task.Sysctls, TTY: task.TTY, OpenStdin: task.OpenStdin, StdinOnce: s.Config.StdinOnce,
		Single: true, Orphan: orphanTimeout, Log: c.sandboxes.files.logConfig(s.ID, task.Log),
	}
	size := s.HostConfig.ConsoleSize
	cmd.Rows, cmd.Columns = uint16(min(size[0], math.MaxUint16)), uint16(min(size[1], math.MaxUint16))
	if err := c.tasks.prepareFrom(ctx, s.ID, img, task, &cmd); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, storedStartTimeout)
	defer cancel()
	hc := *s.HostConfig
	completePaths(&hc) // earlier versions did not store them
	confinement := &cmd.Container.Confinement
	confinement.MaskedPaths, confinement.ReadonlyPaths = hc.MaskedPaths, hc.ReadonlyPaths
	root := &cmd.Container.Root
	root.ShmSize, root.HostIPC, root.NoShm = s.HostConfig.ShmSize, s.HostConfig.IpcMode.IsHost(), s.HostConfig.IpcMode.IsNone()
	if cmd.Cgroup, err = c.tasks.cgroup.Create(s.ID, cgroup.Limits(task.Limits)); err != nil {
		return err
	}
	st, m, err := c.sandboxes.reserve(s.ID, record{Spec: spec, Task: &taskRecord{Task: *task, Command: cmd, Stored: true, Ready: true}})
	if err != nil {
		return errors.Join(err, c.tasks.cgroup.Remove(s.ID))
	}
	if err = c.attachNetworks(ctx, m, s, st); err == nil {
		err = c.launch(ctx, s, st)
	}
	if err != nil {
		c.sandboxes.Detach(s.ID)
		c.forget(s, st)
		return err
	}
	return nil
}

// launch starts the command. After that the container counts as running.
func (c *storedContainers) launch(ctx context.Context, s *storedContainer, st *sandboxState) error {
	done, err := c.tasks.waitTurn(ctx)
	if err != nil {
		return err
	}
	defer done()
	cmd, spec, err := c.tasks.beginLaunch(st)
	if err != nil {
		return err
	}
	cmd.Private = c.tasks.private()
	files, output, err := s.console.begin()
	if err != nil {
		return err
	}
	_, err = sandbox.StartWith(ctx, spec, *cmd, files)
	closeConsole(files)
	if err != nil {
		<-output
		return err
	}
	if err := c.waitStarted(ctx, st); err != nil {
		c.sandboxes.Detach(s.ID) // an init that connects too late has to end
		<-output
		return err
	}
	_, started := st.session.Command()
	c.sandboxes.mu.Lock()
	st.Task.Started = started
	c.sandboxes.mu.Unlock()
	c.mu.Lock()
	s.st, s.StartedAt, s.Up, s.Exit, s.again = st, started, true, api.ExitStatus{}, false
	c.saveLocked(s)
	c.mu.Unlock()
	c.publish(s, events.ActionStart, nil)
	c.tasks.watchHealth(st)
	go c.supervise(s, st, output)
	return nil
}

// startFailure returns the error for a command that could not be started.
func startFailure(exit api.ExitStatus) error {
	if exit.Code == sandbox.ExitFailure { // not the program's fault, but for example that of --user
		return cerrdefs.ErrInvalidArgument.WithMessage(exit.Error)
	}
	return &startError{exit}
}

// A startError says why a program cannot be executed.
type startError struct{ api.ExitStatus }

func (e *startError) Error() string { return e.ExitStatus.Error }

// ExitCode returns 126 or 127.
func (e *startError) ExitCode() int { return e.Code }

// waitStarted waits until the command runs or has ended. If it does not start in time,
// waitStarted ends the sandbox.
func (c *storedContainers) waitStarted(ctx context.Context, st *sandboxState) error {
	select {
	case <-st.task.attached:
	case <-st.task.gone:
	case <-ctx.Done():
		return ctx.Err()
	}
	if !subsystem.Closed(st.task.attached) {
		return startFailure(c.tasks.exitOf(st))
	}
	select {
	case <-st.session.Started():
	case <-st.task.gone:
	case <-ctx.Done():
		_ = st.session.Stop(unix.SIGKILL, 0) // it may have gone
		return ctx.Err()
	}
	if !subsystem.Closed(st.session.Started()) {
		return startFailure(c.tasks.exitOf(st))
	}
	return nil
}

// forget removes the sandbox of a run that has ended. The container's files and log
// remain.
func (c *storedContainers) forget(s *storedContainer, st *sandboxState) {
	c.sandboxes.mu.Lock()
	if c.sandboxes.byID[s.ID] == st {
		delete(c.sandboxes.byID, s.ID)
	}
	attached := st.attachments()
	c.sandboxes.mu.Unlock()
	err := errors.Join(c.sandboxes.files.remove(s.ID), c.tasks.cgroup.Remove(s.ID))
	for _, in := range attached {
		if in.attachment.TaskID != "" {
			err = errors.Join(err, c.sandboxes.overlay.ReleaseAddress(in.attachment.TaskID))
		}
	}
	if err != nil {
		c.log.Info("cannot clean up after a container yet", "container", s.Name, "error", err)
	}
}

// supervise waits for the end of a run, and restarts the container if its restart
// policy demands it.
func (c *storedContainers) supervise(s *storedContainer, st *sandboxState, output <-chan struct{}) {
	<-st.task.gone
	if output != nil {
		<-output
	}
	exit := c.tasks.exitOf(st)
	c.forget(s, st)
	c.mu.Lock()
	s.st, s.paused, s.Ports = nil, false, nil
	s.Exit, s.FinishedAt = exit, exit.FinishedAt
	again := !c.stopping && s.wantsRestart()
	s.Up = again || c.stopping // the next run of the node restarts it
	remove := !again && s.HostConfig.AutoRemove && !s.removing && s.restarts == 0
	s.removing = s.removing || remove
	if again {
		c.retryLocked(s, s.FinishedAt.Sub(s.StartedAt))
	}
	c.endRunLocked(s)
	c.mu.Unlock()
	if remove {
		c.delete(s, true)
	}
}

// wantsRestart reports whether the restart policy applies to a container that has
// ended.
func (s *storedContainer) wantsRestart() bool {
	p := s.HostConfig.RestartPolicy
	switch {
	case s.Stopped || s.removing:
		return false
	case p.IsAlways(), p.IsUnlessStopped():
		return true
	case p.IsOnFailure():
		return s.Exit.Code != 0 && (p.MaximumRetryCount == 0 || s.RestartCount < p.MaximumRetryCount)
	}
	return false
}

// restartLater restarts a container when its delay is over.
func (c *storedContainers) restartLater(s *storedContainer) {
	c.mu.Lock()
	wanted := s.retry != nil
	s.retry = nil
	c.mu.Unlock()
	if wanted {
		c.restart(s)
	}
}

// restart starts a container when no client is waiting for the result.
func (c *storedContainers) restart(s *storedContainer) {
	if err := c.start(context.Background(), s); err != nil {
		c.log.Warn("cannot restart a container", "container", s.Name, "error", err)
	}
}

// retryLocked plans a restart. The delay grows with each attempt, unless the container
// ran for some time.
func (c *storedContainers) retryLocked(s *storedContainer, ran time.Duration) {
	s.delay = min(2*s.delay, lastRestartDelay)
	if s.delay == 0 || ran >= restartReset {
		s.delay = firstRestartDelay
	}
	s.RestartCount++
	s.again, s.retry = true, time.AfterFunc(s.delay, func() { c.restartLater(s) })
}

// logs reads the log of all runs of a container.
func (c *storedContainers) logs(ctx context.Context, s *storedContainer, o api.LogOptions, each func(api.LogLine) error) error {
	c.mu.Lock()
	end := s.exited.done
	if s.st == nil {
		o.Follow = false
	}
	c.mu.Unlock()
	opts := sandbox.LogOptions{Follow: o.Follow, Since: o.Since, Until: o.Until, Tail: o.Tail, Stdout: o.Stdout, Stderr: o.Stderr, End: end}
	return sandbox.ReadLogs(ctx, c.sandboxes.files.logConfig(s.ID, logLimits(s.HostConfig.LogConfig)), opts, func(l sandbox.LogLine) error {
		return each(api.LogLine{Time: l.Time, Stderr: l.Stream == sandbox.Stderr, Data: l.Data})
	})
}
