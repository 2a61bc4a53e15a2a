package workload

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"syscall"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/events"
	"github.com/moby/sys/signal"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/internal/wakeup"
)

const (
	// DefaultGrace is the time from the stop signal to SIGKILL, as in Docker.
	DefaultGrace = 10 * time.Second
	// KillTimeout is how long a task may take after SIGKILL to end and deliver its last data.
	KillTimeout = 5*time.Second + sandbox.DrainTimeout
	// ReconnectWait is how long a call waits for an init that has not reconnected to a
	// restarted node yet. Inits try once a second.
	ReconnectWait = 2 * time.Second
	// drainGrace is how long a drain goes on after its caller has given up.
	drainGrace = 3 * time.Second
)

// NotRunning returns the error for a call that needs a running container.
func NotRunning(id string) error {
	return cerrdefs.ErrConflict.WithMessage(fmt.Sprintf("container %s is not running", id))
}

// NotConnected returns the error for a container whose init has not reconnected.
func NotConnected(id string) error {
	return cerrdefs.ErrUnavailable.WithMessage(fmt.Sprintf("container %s is not connected to its node: try again", id))
}

// Stop takes the task out of its service, sends the stop signal and, after the grace period,
// SIGKILL. It returns when the task has ended. After the end of ctx the stop continues.
func (t *Task) Stop(ctx context.Context, opts model.StopOptions) error {
	sig, grace, err := stopOptions(t.spec, opts)
	if err != nil {
		return err
	}
	if t.owner == ownerService && sig != unix.SIGKILL && grace != 0 {
		t.Unpause() // the drain waits until it has accepted its queued connections
	}
	t.drain(ctx)
	if t.isSidecar() {
		t.awaitApplication(ctx)
	}
	if t.hasEnded() {
		return nil
	}
	t.publishKill(sig)
	return t.terminate(ctx, sig, grace)
}

// Kill sends a signal to the task's command. SIGKILL ends every process, as the kernel does
// when it kills the first process of a PID namespace; Kill then waits for the task's end.
// The task's stop signal ends a pause. Other signals stay pending during one.
func (t *Task) Kill(ctx context.Context, sig syscall.Signal) error {
	t.publishKill(sig)
	if sig == unix.SIGKILL {
		return t.terminate(ctx, sig, 0)
	}
	err := t.callInit(ctx, func(init *sandbox.Session) error { return init.Signal(sig) })
	stopSignal, _, _ := stopOptions(t.spec, model.StopOptions{}) // an invalid one matches no signal
	if err == nil && sig == stopSignal {
		t.Unpause()
	}
	return err
}

func (t *Task) publishKill(sig syscall.Signal) {
	t.publish(events.ActionKill, map[string]string{"signal": strconv.Itoa(int(sig))})
}

// stopOptions returns a task's stop signal and the time until SIGKILL; a negative time means
// no SIGKILL. spec may be nil.
func stopOptions(spec *model.Task, opts model.StopOptions) (sig syscall.Signal, grace time.Duration, err error) {
	sig, grace = unix.SIGTERM, DefaultGrace
	if spec != nil {
		grace = spec.StopGrace
		sig, err = StopSignal(spec.StopSignal)
	}
	if opts.Signal != 0 {
		sig, err = opts.Signal, nil
	}
	if opts.Grace != nil {
		grace = *opts.Grace
	}
	return sig, grace, err
}

// StopSignal parses the name or number of a stop signal. The empty name is SIGTERM.
func StopSignal(name string) (syscall.Signal, error) {
	s, err := signal.ParseSignal(cmp.Or(name, "TERM"))
	if err != nil {
		return 0, fmt.Errorf("--stop-signal: %w", err)
	}
	return s, nil
}

// drain takes a task out of its service's names and load balancers, on all nodes. It then waits
// for the connections that clients have begun before. The swarm cancels a stop when it removes the
// task, which must not cut those off.
func (t *Task) drain(caller context.Context) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(caller))
	defer cancel()
	defer context.AfterFunc(caller, func() { time.AfterFunc(drainGrace, cancel) })()
	t.mu.Lock()
	endpoints := make(map[string]string)
	wasTried := t.net.awaitsListener()
	begins := t.transitionLocked(eventWithdraw)
	if begins && (t.state.wasReady() || wasTried) {
		for _, in := range t.net.interfaces.attached() {
			endpoints[in.NetworkID] = in.EndpointID
		}
	}
	if begins {
		t.warn("save its record", t.saveLocked())
	}
	session, ownNetwork := t.proc.session, !t.bare && !t.net.box.HostNetwork
	t.mu.Unlock()
	if len(endpoints) > 0 && session != nil && ownNetwork {
		handshakes := session.WatchHandshakes()
		defer handshakes.Wait(ctx)
	}
	if err := t.currentMembership().Drain(ctx, endpoints); err != nil {
		t.log.Info("stopping a task although some nodes have not confirmed that it drains", "task", t.Name(), "error", err)
	}
}

// terminate sends sig and, after grace unless that is negative, SIGKILL. It returns when the
// task has ended.
func (t *Task) terminate(ctx context.Context, sig syscall.Signal, grace time.Duration) error {
	if t.endIf(func() bool { return t.state.isNew() }) {
		return nil
	}
	err := t.callInit(ctx, func(init *sandbox.Session) error {
		if grace < 0 {
			return init.Signal(sig)
		}
		return t.sendStop(init, sig, grace)
	})
	if cerrdefs.IsUnavailable(err) && grace >= 0 && t.hasSilentInit() {
		return t.terminateSilent(ctx, sig, grace)
	}
	if cerrdefs.IsUnavailable(err) && t.owner == ownerService {
		t.end() // the swarm does not ask again; the init ends its command when it connects
		return nil
	}
	if err != nil {
		return err
	}
	if sig != unix.SIGKILL { // a paused task that is killed must not run once more
		t.Unpause() // otherwise it would not handle the signal
	}
	if limit := grace + KillTimeout; grace >= 0 && limit > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, limit, fmt.Errorf("task %s did not end within %v", t.Name(), limit))
		defer cancel()
	}
	_, err = t.Wait(ctx)
	return err
}

// sendStop tells the init to send sig, and SIGKILL after grace. A service's task gets its stop signal only once, because
// many programs quit at once at the second. The swarm repeats a stop after a restart of the node, and after each change
// of the task. The init keeps the earliest deadline, so no repetition extends the grace period.
func (t *Task) sendStop(init *sandbox.Session, sig syscall.Signal, grace time.Duration) error {
	if t.owner != ownerService || sig == unix.SIGKILL {
		return init.Stop(sig, grace)
	}
	t.leaveMu.Lock()
	defer t.leaveMu.Unlock()
	t.mu.Lock()
	repeated := t.proc.sentSignal == sig
	t.mu.Unlock()
	if repeated {
		return init.Stop(unix.SIGCONT, grace) // which follows each stop signal anyway
	}
	if err := init.Stop(sig, grace); err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.proc.sentSignal = sig // only now: after a crash, a second signal does less harm than none
	t.warn("save its record", t.saveLocked())
	return nil
}

// hasSilentInit reports whether the task's init ran before a restart of the node, and has not
// reconnected. It may be blocked.
func (t *Task) hasSilentInit() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.owner != ownerCommand && t.proc.reconnects()
}

// terminateSilent is terminate for a silent init, which gets the grace period to reconnect.
func (t *Task) terminateSilent(ctx context.Context, sig syscall.Signal, grace time.Duration) error {
	select {
	case <-t.connected:
		return t.terminate(ctx, sig, grace)
	case <-t.ended:
	case <-time.After(grace):
		t.killSilentInit()
		t.end()
	case <-ctx.Done():
		return ctx.Err()
	}
	return nil
}

// killSilentInit kills a silent init, and with it the task's processes.
func (t *Task) killSilentInit() {
	t.mu.Lock()
	init := t.proc.init
	t.mu.Unlock()
	if t.hasSilentInit() && init.killIfInit() {
		t.log.Warn("killed the init of a sandbox: it did not reconnect", "task", t.Name(), "pid", init.PID)
	}
}

// callInit calls the task's init. After a restart of the node it waits for the init to
// reconnect. It does nothing if the task has ended.
func (t *Task) callInit(ctx context.Context, call func(init *sandbox.Session) error) error {
	for connected := t.connected; ; {
		select {
		case <-connected:
			if err := call(t.initSession()); !errors.Is(err, sandbox.ErrDetached) {
				return err
			}
			connected = nil // the connection has ended, so the task does in a moment
		case <-t.ended:
			return nil
		case <-time.After(ReconnectWait):
			return NotConnected(t.id)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Wait waits until the task has ended. For `ovnd run` it waits only for the processes,
// since the sandbox may deliver its last data for a minute.
func (t *Task) Wait(ctx context.Context) (model.ExitStatus, error) {
	session := t.initSession()
	if t.owner != ownerCommand || session == nil {
		select {
		case <-t.ended:
			return t.Exit(), nil
		case <-ctx.Done():
			return model.ExitStatus{}, context.Cause(ctx)
		}
	}
	select {
	case <-session.Exited():
	case <-session.Done():
		if !wakeup.Closed(session.Exited()) {
			return model.ExitStatus{}, errors.New("the exit status is unknown, because the sandbox's init process has ended")
		}
	case <-ctx.Done():
		return model.ExitStatus{}, context.Cause(ctx)
	}
	return exitStatus(session.ExitStatus()), nil
}

// Exit returns how the task has ended. OOMKilled is known only before Remove.
func (t *Task) Exit() model.ExitStatus {
	t.mu.Lock()
	exit := exitStatus(t.proc.exit)
	t.mu.Unlock()
	exit.OOMKilled = t.runner.cfg.Cgroup.OOMKilled(t.id)
	return t.ns.blameEgress(exit)
}

func exitStatus(e sandbox.ExitStatus) model.ExitStatus {
	return model.ExitStatus{Code: e.Code, Error: e.Error, FinishedAt: e.FinishedAt}
}
