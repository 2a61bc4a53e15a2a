package node

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"syscall"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/events"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/api"
	"github.com/ovnd/ovnd/node/internal/subsystem"
	"github.com/ovnd/ovnd/sandbox"
)

const (
	// apiReconnectTimeout is how long an API call waits for an init that has not
	// reconnected to a restarted node yet. Inits try once a second.
	apiReconnectTimeout = 2 * time.Second
	// defaultGrace is the time from the stop signal to SIGKILL for `ovnd run`,
	// Docker's default.
	defaultGrace = 10 * time.Second
)

// A containerAPI presents the node's sandboxes as containers of Docker's API. It
// implements api.ContainerBackend.
type containerAPI struct {
	sandboxes *sandboxes
	tasks     *taskRunner
	stored    *storedContainers // nil if clients cannot create containers
}

var _ api.ContainerBackend = (*containerAPI)(nil)

// Containers implements api.ContainerBackend.
func (c *containerAPI) Containers() []api.Container {
	c.sandboxes.mu.Lock()
	list := make([]api.Container, 0, len(c.sandboxes.byID))
	inits := make([]int, 0, len(c.sandboxes.byID))
	for _, st := range c.sandboxes.byID {
		if st.Task != nil && st.Task.Stored {
			continue
		}
		list = append(list, c.describeLocked(st))
		inits = append(inits, st.Init.PID)
	}
	c.sandboxes.mu.Unlock()
	for i := range list {
		addProcess(&list[i], inits[i]) // reads /proc: not under the lock
	}
	return append(list, c.stored.describe()...)
}

// find returns a sandbox and its session. The session is nil until the init has
// connected.
func (c *containerAPI) find(id string) (*sandboxState, *sandbox.Session, error) {
	c.sandboxes.mu.Lock()
	defer c.sandboxes.mu.Unlock()
	st := c.sandboxes.byID[id]
	if st == nil {
		return nil, nil, cerrdefs.ErrNotFound.WithMessage("No such container: " + id)
	}
	return st, st.session, nil
}

// running is like find, for a sandbox whose command must be running.
func (c *containerAPI) running(id string) (*sandboxState, *sandbox.Session, error) {
	st, session, err := c.find(id)
	switch {
	case err != nil:
		return nil, nil, err
	case session == nil && st.ended(), session != nil && subsystem.Closed(session.Exited()):
		return nil, nil, notRunning(id)
	case session == nil || subsystem.Closed(session.Done()):
		return nil, nil, cerrdefs.ErrUnavailable.WithMessage(fmt.Sprintf("container %s is not connected to its node: try again", id))
	case !subsystem.Closed(session.Started()):
		return nil, nil, notRunning(id)
	}
	return st, session, nil
}

// waitRunning is like running, but waits for an init that has not connected yet.
func (c *containerAPI) waitRunning(ctx context.Context, id string) (*sandboxState, *sandbox.Session, error) {
	for end := time.Now().Add(apiReconnectTimeout); c.connecting(id) && time.Now().Before(end) && ctx.Err() == nil; {
		time.Sleep(10 * time.Millisecond)
	}
	return c.running(id)
}

// connecting reports whether the init of a container has not connected yet.
func (c *containerAPI) connecting(id string) bool {
	c.sandboxes.mu.Lock()
	defer c.sandboxes.mu.Unlock()
	st := c.sandboxes.byID[id]
	return st != nil && st.connecting()
}

func notRunning(id string) error {
	return cerrdefs.ErrConflict.WithMessage(fmt.Sprintf("container %s is not running", id))
}

// ContainerLogs implements api.ContainerBackend. Only tasks have a log.
func (c *containerAPI) ContainerLogs(ctx context.Context, id string, opts api.LogOptions, each func(api.LogLine) error) error {
	if s := c.stored.get(id); s != nil {
		return c.stored.logs(ctx, s, opts, each)
	}
	st, _, err := c.find(id)
	if err != nil {
		return err
	}
	if st.task == nil {
		return cerrdefs.ErrNotImplemented.WithMessage("`ovnd run` writes to its terminal and keeps no log")
	}
	return c.tasks.logs(ctx, st, opts, each)
}

// ContainerStop implements api.ContainerBackend. It drains a task first; the
// swarm replaces it.
func (c *containerAPI) ContainerStop(ctx context.Context, id string, opts api.StopOptions) error {
	if s := c.stored.get(id); s != nil {
		return c.stored.stop(ctx, s, opts)
	}
	st, session, err := c.waitRunning(ctx, id)
	if err != nil {
		return err
	}
	sig, grace, err := stopOptions(st, opts)
	if err != nil {
		return err
	}
	if grace < 0 {
		if err := session.Signal(sig); err != nil {
			return err
		}
		return c.stopped(ctx, st, session, sig)
	}
	if st.task != nil {
		c.tasks.drain(ctx, st)
	}
	if err := session.Stop(sig, grace); err != nil {
		return err
	}
	return c.stopped(ctx, st, session, sig)
}

// stopOptions returns a container's stop signal and the time until SIGKILL; a negative
// time means no SIGKILL.
func stopOptions(st *sandboxState, opts api.StopOptions) (sig syscall.Signal, grace time.Duration, err error) {
	sig, grace = unix.SIGTERM, defaultGrace
	if st.task != nil {
		grace = st.Task.Task.StopGrace
		if name := st.Task.Task.StopSignal; name != "" {
			sig, err = stopSignal(name)
		}
	}
	if opts.Signal != 0 {
		sig, err = opts.Signal, nil
	}
	if opts.Grace != nil {
		grace = *opts.Grace
	}
	return sig, grace, err
}

// stopped waits until a container that was told to stop has ended, and publishes the
// same events as Docker.
func (c *containerAPI) stopped(ctx context.Context, st *sandboxState, session *sandbox.Session, sig syscall.Signal) error {
	c.sandboxes.announce(st, events.ActionKill, signalAttribute(sig))
	if _, err := c.waitEnd(ctx, st, session); err != nil {
		return err
	}
	c.sandboxes.announce(st, events.ActionStop, nil)
	return nil
}

// signalAttribute returns the attributes of a kill event.
func signalAttribute(sig syscall.Signal) map[string]string {
	return map[string]string{"signal": strconv.Itoa(int(sig))}
}

// ContainerKill implements api.ContainerBackend. SIGKILL ends every process in the
// container, as the kernel does when it kills the first process of a PID namespace.
func (c *containerAPI) ContainerKill(ctx context.Context, id string, sig syscall.Signal) error {
	if s := c.stored.get(id); s != nil {
		return c.stored.signal(ctx, s, sig)
	}
	st, session, err := c.waitRunning(ctx, id)
	if err != nil {
		return err
	}
	if sig == unix.SIGKILL {
		err = session.Stop(sig, 0)
	} else {
		err = session.Signal(sig)
	}
	if err != nil {
		return err
	}
	c.sandboxes.announce(st, events.ActionKill, signalAttribute(sig))
	if sig == unix.SIGKILL {
		_, err = c.waitEnd(ctx, st, session)
	}
	return err
}

// ContainerWait implements api.ContainerBackend. These containers never start a second
// time, so the next exit is the last one.
func (c *containerAPI) ContainerWait(id string, condition container.WaitCondition) (func(context.Context) (api.ExitStatus, error), error) {
	if s := c.stored.get(id); s != nil {
		return c.stored.wait(s, condition), nil
	}
	st, session, err := c.find(id)
	if err != nil {
		return nil, err
	}
	if st.task == nil && session == nil {
		return nil, cerrdefs.ErrConflict.WithMessage(fmt.Sprintf("container %s has not started yet", id))
	}
	return func(ctx context.Context) (api.ExitStatus, error) {
		exit, err := c.waitEnd(ctx, st, session)
		if err != nil || condition != container.WaitConditionRemoved || st.task == nil {
			return exit, err
		}
		select {
		case <-st.task.removed:
			return exit, nil
		case <-ctx.Done():
			return exit, ctx.Err()
		}
	}, nil
}

// waitEnd waits until a container has ended. session may be nil for a task.
func (c *containerAPI) waitEnd(ctx context.Context, st *sandboxState, session *sandbox.Session) (api.ExitStatus, error) {
	if st.task != nil {
		select {
		case <-st.task.gone:
			return c.tasks.exitOf(st), nil
		case <-ctx.Done():
			return api.ExitStatus{}, ctx.Err()
		}
	}
	select {
	case <-session.Exited():
	case <-session.Done():
		if !subsystem.Closed(session.Exited()) {
			return api.ExitStatus{}, errors.New("the exit status is unknown: the init has gone")
		}
	case <-ctx.Done():
		return api.ExitStatus{}, ctx.Err()
	}
	return exitStatus(session.ExitStatus()), nil
}

func exitStatus(e sandbox.ExitStatus) api.ExitStatus {
	return api.ExitStatus{Code: e.Code, Error: e.Error, FinishedAt: e.FinishedAt}
}

// ContainerProcesses implements api.ContainerBackend.
func (c *containerAPI) ContainerProcesses(id string) ([]int, error) {
	st, _, err := c.running(id)
	if err != nil {
		return nil, err
	}
	c.sandboxes.mu.Lock()
	pid := st.Init.PID
	c.sandboxes.mu.Unlock()
	return descendants(pid)
}
