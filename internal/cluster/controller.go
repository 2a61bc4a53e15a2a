package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	gogotypes "github.com/gogo/protobuf/types"
	"github.com/moby/swarmkit/v2/agent/exec"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/model"
)

const (
	// nodeAddrTimeout limits how long a task waits for this node's own address on the
	// task's networks, as in dockerd.
	nodeAddrTimeout = 30 * time.Second
	// roomInterval is the time between two checks whether a task that waits can start.
	roomInterval = time.Second
	// waitReportInterval is the time between two reports of a waiting task. Each is a write to the managers' store.
	waitReportInterval = 15 * time.Second
)

// A taskController runs one task of a service. It implements SwarmKit's exec.Controller
// through calls of the TaskRunner, one at a time.
type taskController struct {
	e      *executor
	api    *swarmapi.Task // as assigned, for its secrets and configs
	task   *model.Task
	runner TaskRunner

	busy   chan struct{} // has an element while the runner is called
	ctx    context.Context
	cancel context.CancelFunc // cancels ctx, and with it the current call

	stopping  context.Context // ends when the task's stop begins
	beginStop context.CancelFunc
	ended     atomic.Bool // the task has ended by itself, or before the node restarted

	unhurried context.Context // ends when the node can no longer wait for the task's delay and grace period
	hurry     context.CancelFunc

	runningSince atomic.Pointer[gogotypes.Timestamp] // nil: the task has not reached the state "running"
	draining     atomic.Pointer[string]              // its status message once its drain delay has begun
	isFresh      atomic.Bool                         // Start has succeeded, and Wait has not been called since
	serves       atomic.Bool                         // see watchServing
	wasRemoved   atomic.Bool                         // see stopRemoved

	// Guarded by busy.
	adopt        bool      // the task was started before a restart, and the runner may not know it yet
	prepared     bool      // the runner has the task from this controller
	gone         bool      // the runner has removed the task
	waitReported time.Time // see untilAdmitted
	showsWait    bool      // the managers have the reason why Start has waited

	// known is closed when the runner has the task, which can then have logs.
	known     chan struct{}
	knownOnce sync.Once
}

func newTaskController(e *executor, t *swarmapi.Task, task *model.Task) *taskController {
	tc := &taskController{
		e: e, api: t, task: task, runner: e.c.taskRunner,
		busy: make(chan struct{}, 1), known: make(chan struct{}),
	}
	tc.ctx, tc.cancel = context.WithCancel(context.Background())
	tc.stopping, tc.beginStop = context.WithCancel(context.Background())
	tc.unhurried, tc.hurry = context.WithCancel(context.Background())
	if t.DesiredState > swarmapi.TaskStateCompleted {
		tc.beginStop()
	}
	state := t.Status.State
	tc.adopt = state == swarmapi.TaskStateStarting || state == swarmapi.TaskStateRunning
	tc.ended.Store(state > swarmapi.TaskStateRunning)
	if state == swarmapi.TaskStateRunning {
		tc.runningSince.Store(cmp.Or(t.Status.Timestamp, gogotypes.TimestampNow()))
	}
	if state >= swarmapi.TaskStateStarting {
		tc.isKnown()
	}
	return tc
}

func (tc *taskController) isKnown() { tc.knownOnce.Do(func() { close(tc.known) }) }

// do calls f when no other call is running. If SwarmKit cancels the call, do returns
// exactly the context's error, as SwarmKit expects. If the controller's end cancels the
// call, do waits until SwarmKit cancels it too, which follows soon: SwarmKit would take
// an earlier error for a failure of the task.
func (tc *taskController) do(ctx context.Context, f func(context.Context) error) error {
	opCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(tc.ctx, cancel)()
	err := tc.ctx.Err()
	if err == nil {
		err = tc.lock(opCtx)
	}
	if err == nil {
		err = f(opCtx)
		tc.unlock()
	}
	if err != nil && tc.ctx.Err() != nil {
		<-ctx.Done()
	}
	if err != nil && ctx.Err() != nil {
		return ctx.Err()
	}
	return err
}

// doUntilStop is do for a call that the task's stop cancels. SwarmKit cancels only its latest call, and it makes two
// at once if a task changes in the pause before a retry. The other one would keep Shutdown waiting forever.
func (tc *taskController) doUntilStop(ctx context.Context, f func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(tc.stopping, cancel)()
	return tc.do(ctx, f)
}

// mayGoOn reports whether the task has not ended, and the agent has not begun to stop it.
func (tc *taskController) mayGoOn() bool {
	return !tc.ended.Load() && tc.stopping.Err() == nil && tc.ctx.Err() == nil
}

func (tc *taskController) lock(ctx context.Context) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	select {
	case tc.busy <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (tc *taskController) unlock() { <-tc.busy }

// Update implements exec.Controller. A task's spec never changes, and the other
// methods change its state.
func (tc *taskController) Update(context.Context, *swarmapi.Task) error { return nil }

// Prepare implements exec.Controller.
func (tc *taskController) Prepare(ctx context.Context) error {
	return tc.doUntilStop(ctx, func(ctx context.Context) error {
		ctx, stop := tc.reportActivities(ctx, swarmapi.TaskStatePreparing)
		defer stop()
		return tc.untilAdmitted(ctx, tc.prepare)
	})
}

func (tc *taskController) prepare(ctx context.Context) error {
	if err := tc.checkRecorded(ctx); err != nil {
		return err
	}
	if err := tc.e.c.waitAttached(ctx, tc.task.Networks); err != nil {
		return err
	}
	task := *tc.task
	task.HasSlotHost = hasSlotHost(tc.api)
	var err error
	if task.Files, err = tc.e.taskFiles(tc.api); err != nil {
		return err
	}
	if err := tc.runner.PrepareTask(ctx, &task); err != nil {
		return err
	}
	tc.prepared = true
	tc.isKnown()
	return nil
}

// A lostError reports that a task ended while its node was down. That is normal,
// because a node stops its tasks when it stops. The swarm replaces them.
type lostError struct{ error }

func (e lostError) Unwrap() error { return e.error }

// takeOver registers a task with the runner that ran before the node restarted.
func (tc *taskController) takeOver(ctx context.Context) error {
	if !tc.adopt {
		return nil
	}
	if err := tc.prepareRestored(ctx); err != nil {
		return lostError{err}
	}
	tc.adopt, tc.prepared = false, true
	return nil
}

// prepareRestored returns nil if the runner has the task from the node's last run.
func (tc *taskController) prepareRestored(ctx context.Context) error {
	task := *tc.task
	task.Restored = true
	return tc.runner.PrepareTask(ctx, &task)
}

// tryTakeOver is like takeOver, for a task that need not have a process. It fails only if ctx ends first. The caller
// must not go on then: the runner may not have restored the task yet, and would report an unknown task as stopped.
func (tc *taskController) tryTakeOver(ctx context.Context) error {
	err := tc.takeOver(ctx)
	if err == nil {
		return nil
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	tc.e.c.log.Debug("the task has no process from the node's last run", "task", tc.task.Name, "error", err)
	tc.adopt = false
	return nil
}

// Start implements exec.Controller. It prepares the task again if the node restarted
// after Prepare, or while the task waited for its predecessor.
func (tc *taskController) Start(ctx context.Context) error {
	return tc.doUntilStop(ctx, func(ctx context.Context) error {
		if err := tc.tryTakeOver(ctx); err != nil {
			return err
		}
		err := tc.untilAdmitted(ctx, tc.start)
		tc.showsWait = tc.showsWait || mustWait(err)
		if err == nil {
			tc.runningSince.Store(gogotypes.TimestampNow())
			tc.isFresh.Store(true)
		}
		return err
	})
}

// start starts the task. After a shortage it removes the task, so that the next call begins anew. While a predecessor
// runs, the next calls ask PrepareTask, which does not block for a health check.
func (tc *taskController) start(ctx context.Context) error {
	if !tc.prepared {
		if err := tc.prepare(ctx); err != nil {
			return err
		}
	}
	if tc.showsWait {
		tc.showsWait = tc.reportStarting() != nil
	}
	reporting, stop := tc.reportActivities(ctx, swarmapi.TaskStateStarting)
	err := tc.runner.StartTask(reporting, tc.task.ID)
	activity := stop()
	if awaitsPredecessor(err) || isShortage(err) && tc.runner.RemoveTask(ctx, tc.task.ID) == nil {
		tc.prepared = false
		return err
	}
	if err = tc.judge(ctx, err); err != nil && activity != "" {
		return fmt.Errorf("%w; %s", err, activity)
	}
	return err
}

// Wait implements exec.Controller.
func (tc *taskController) Wait(ctx context.Context) error {
	stopWatching := tc.watchServing(ctx)
	err := tc.wait(ctx)
	stopWatching()
	switch {
	case ctx.Err() == nil:
		tc.ended.Store(true)
	case tc.e.c.assignment(tc.task.ID).removed:
		if tc.stopRemoved() {
			return nil
		}
	case tc.e.drained.Load() && !tc.mustWait() || tc.displaced():
		go tc.shutdownEarly()
	}
	return err
}

func (tc *taskController) wait(ctx context.Context) error {
	return tc.doUntilStop(ctx, func(ctx context.Context) error {
		if err := tc.takeOver(ctx); err != nil {
			return err
		}
		exit, err := tc.runner.WaitTask(ctx, tc.task.ID)
		if err != nil {
			return tc.judge(ctx, err)
		}
		return exit.Err()
	})
}

// judge converts an error of the runner for SwarmKit. It first shuts down an unhealthy
// task, which it reports as Docker does.
func (tc *taskController) judge(ctx context.Context, err error) error {
	if !errors.Is(err, ErrUnhealthy) {
		return tc.failed(ctx, err)
	}
	if err := tc.runner.ShutdownTask(ctx, tc.task.ID); err != nil {
		return tc.failed(ctx, err)
	}
	st, _ := tc.runner.TaskStatus(tc.task.ID)
	return &model.ExitError{Code: st.ExitCode, Cause: ErrUnhealthy}
}

// A finalError is an error after which SwarmKit does not repeat the call. It would do so
// after a timeout, for example, which is a temporary error.
type finalError struct{ error }

func (e finalError) Unwrap() error { return e.error }

// Temporary implements exec.Temporary.
func (finalError) Temporary() bool { return false }

// failed terminates a task that fails with err, to release its process and ports:
// SwarmKit makes no further call until it removes the task. It does nothing for a nil
// error or a cancelled call.
func (tc *taskController) failed(ctx context.Context, err error) error {
	if err == nil || ctx.Err() != nil {
		return err
	}
	tc.ended.Store(true)
	if err := tc.runner.TerminateTask(ctx, tc.task.ID); err != nil {
		tc.e.c.log.Warn("cannot stop a task: it may still be running", "task", tc.task.Name, "error", err)
	}
	if exec.IsTemporary(err) {
		return finalError{err}
	}
	return err
}

// ContainerStatus implements exec.ContainerStatuser.
func (tc *taskController) ContainerStatus(context.Context) (*swarmapi.ContainerStatus, error) {
	st, ok := tc.runner.TaskStatus(tc.task.ID)
	if !ok {
		return nil, nil
	}
	return &swarmapi.ContainerStatus{
		ContainerID: st.ContainerID,
		PID:         int32(st.PID),
		ExitCode:    int32(st.ExitCode),
	}, nil
}

// PortStatus implements exec.PortStatuser. For a task that ended before this node
// restarted it returns what the manager knows: any difference would count as a change of
// the task's state, with a new time.
func (tc *taskController) PortStatus(context.Context) (*swarmapi.PortStatus, error) {
	st, ok := tc.runner.TaskStatus(tc.task.ID)
	if !ok {
		return tc.api.Status.PortStatus, nil
	}
	ps := &swarmapi.PortStatus{}
	for _, p := range st.Ports {
		ps.Ports = append(ps.Ports, hostPortToAPI(p))
	}
	return ps, nil
}

// untilAdmitted repeats a step of a task's start while the node is short of something, or the task's predecessor runs.
// Now and then it returns the reason as a temporary error: SwarmKit shows that, and calls again.
func (tc *taskController) untilAdmitted(ctx context.Context, step func(context.Context) error) error {
	for {
		err := step(ctx)
		if !mustWait(err) {
			return err
		}
		if time.Since(tc.waitReported) >= waitReportInterval {
			tc.waitReported = time.Now()
			return exec.MakeTemporary(err)
		}
		if !backoff.Sleep(ctx, roomInterval) {
			return ctx.Err()
		}
	}
}

func mustWait(err error) bool { return isShortage(err) || awaitsPredecessor(err) }

func awaitsPredecessor(err error) bool { return errors.As(err, new(model.PredecessorError)) }

func isShortage(err error) bool { return errors.As(err, new(model.ShortageError)) }

var errUnrecorded = model.ShortageError{Err: errors.New("the node's disk is full or failing, or was so recently")}

// checkRecorded returns a shortage if the agent may be unable to report the states of a task that has not run yet.
func (tc *taskController) checkRecorded(context.Context) error {
	isNew := !tc.prepared && !tc.adopt
	if isNew && tc.e.c.tasks.assignments.Load().incomplete() {
		return errUnrecorded
	}
	return nil
}
