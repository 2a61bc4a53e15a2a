package workload

import (
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"time"

	"github.com/moby/moby/api/types/events"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/internal/wakeup"
)

const (
	// launchTimeout is how long the init of a new task may take to connect. It is longer than
	// sandbox.Start takes at most, whose error says more.
	launchTimeout = 90 * time.Second
	// turnTimeout is how long a task that starts slowly keeps others waiting.
	turnTimeout = 10 * time.Second
)

var errReleased = fmt.Errorf("%w: its addresses were released", sandbox.ErrGone)

// A StartError reports that a task has ended before its command ran.
type StartError struct{ Exit model.ExitStatus }

func (e *StartError) Error() string { return e.Exit.Error }

// Start launches the task's init unless that has happened, and returns as WaitRunning does.
// console has the streams for clients; nil: none.
func (t *Task) Start(ctx context.Context, console *sandbox.Console) error {
	started, err := t.waitForBackup(ctx)
	if err != nil {
		return err
	}
	defer started()
	done, err := t.waitTurn(ctx)
	if err != nil {
		return err
	}
	defer done()
	if err := t.launch(ctx, console); err != nil {
		t.end()
		return err
	}
	return t.WaitRunning(ctx)
}

// startSlots returns the number of tasks that may start at once if a user waits for them. Two for each CPU keep it
// busy while one waits for the kernel.
func startSlots() int64 { return 2 * int64(runtime.NumCPU()) }

// waitTurn waits while too many other tasks are being started. Call done when this one
// runs; after turnTimeout others no longer wait for it.
func (t *Task) waitTurn(ctx context.Context) (done func(), err error) {
	r, slots := t.runner, int64(1)
	if t.owner == ownerService && !r.cfg.Node.Test.Active() {
		slots = min(4, startSlots()) // two CPUs, of which one is left to the data path
	}
	if err := r.starting.Acquire(ctx, slots); err != nil {
		return nil, err
	}
	next := time.AfterFunc(turnTimeout, func() { r.starting.Release(slots) })
	return func() {
		if next.Stop() {
			r.starting.Release(slots)
		}
	}, nil
}

// launch starts the task's init, once.
func (t *Task) launch(ctx context.Context, console *sandbox.Console) error {
	cmd, box, err := t.beginLaunch(launchTimeout)
	if err != nil || cmd == nil {
		return err
	}
	cmd.Private = t.runner.cfg.Folders.Private() // at the last moment: another node may have just started
	_, err = sandbox.Start(ctx, box, *cmd, console)
	// A machine that is too slow may still allow a device: the swarm replaces the task.
	slow := errors.Is(err, os.ErrDeadlineExceeded) || ctx.Err() != nil
	if err != nil && !slow && t.bare && len(box.Interfaces) > 0 {
		t.giveUpDevice(err)
		box.Interfaces = nil
		_, err = sandbox.Start(ctx, box, *cmd, console)
	}
	return err
}

// beginLaunch saves the task's record, and expects its init within timeout. It returns what to
// start: no command if the task was launched before, or if its owner starts the init.
func (t *Task) beginLaunch(timeout time.Duration) (cmd *sandbox.Task, box sandbox.Spec, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	launch := eventRun
	if t.owner == ownerService {
		launch = eventLaunch
	}
	if !t.transitionLocked(launch) {
		return nil, box, nil
	}
	if err := t.saveLocked(); err != nil {
		return nil, box, err
	}
	t.expectInitLocked(timeout)
	cmd, t.proc.command, box = t.proc.command, nil, t.net.sandbox()
	if t.net.lacksTUN() {
		box.Interfaces = nil // this process has them
	}
	return cmd, box, nil
}

// expectInitLocked ends the task if its init does not connect in time.
func (t *Task) expectInitLocked(timeout time.Duration) {
	t.proc.deadline = time.AfterFunc(timeout, func() {
		if t.endIf(t.expectsInitLocked) { // the init may have connected while the timer fired
			t.log.Info("removing a sandbox: its init did not connect", "sandbox", t.Name(), "after", timeout)
			t.killSilentInit() // nothing else would end it
		}
	})
}

func (t *Task) expectsInitLocked() bool { return t.proc.deadline != nil }

// hasToken compares in constant time.
func (n *taskNetwork) hasToken(token string) bool {
	return subtle.ConstantTimeCompare([]byte(token), []byte(n.box.Token)) == 1
}

// connectInit connects the devices of an init to the task's networks.
func (t *Task) connectInit(a sandbox.Attachment) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case !t.state.live():
		return errReleased
	case !t.net.hasToken(a.Token):
		return errors.New("wrong token")
	case !t.expectsInitLocked():
		return errors.New("its devices are connected already")
	}
	if err := t.net.connect(a); err != nil {
		t.net.disconnect()
		return err
	}
	t.proc.stopDeadline()
	if t.proc.reconnects() && !t.bare {
		go t.probeConnections()
	}
	if !slices.ContainsFunc(t.net.interfaces, func(in *networkInterface) bool { return in.hotplugged && in.port == nil }) {
		t.target.markPlugged()
	}
	t.proc.session, t.proc.init = a.Session, processOf(a.PID)
	t.warn("save its record", t.saveLocked())
	if t.owner == ownerCommand {
		t.publish(events.ActionStart, nil)
	}
	go t.mounts.followUse()
	close(t.connected)
	return nil
}

// WaitRunning waits until the task's command has started, and starts its health check. If
// the task ends without that, the error is a *StartError.
func (t *Task) WaitRunning(ctx context.Context) error {
	if err := t.waitFor(ctx, t.connected); err != nil {
		return err
	}
	session := t.initSession()
	if err := t.waitFor(ctx, session.Started()); err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	_, t.proc.started = session.Command()
	t.startHealthCheckLocked()
	t.startConfiningLocked()
	return nil
}

// waitFor waits for a step of the start. A step that has happened counts, even if the task
// has ended since.
func (t *Task) waitFor(ctx context.Context, step <-chan struct{}) error {
	select {
	case <-step:
	case <-t.ended:
	case <-ctx.Done():
		return ctx.Err()
	}
	if !wakeup.Closed(step) {
		return &StartError{t.Exit()}
	}
	return nil
}

// Started returns when the task's command has started; zero before WaitRunning has returned.
func (t *Task) Started() time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.proc.started
}
