package cluster

import (
	"context"
	"time"
)

const (
	// removeTimeout limits the graceful stop of a running task when the node stops or leaves its swarm.
	removeTimeout = 11 * time.Second
	// killTimeout limits the time for killing a task and removing it.
	killTimeout = 3 * time.Second
)

// Shutdown implements exec.Controller.
func (tc *taskController) Shutdown(ctx context.Context) error {
	tc.beginStop()
	return tc.do(ctx, func(ctx context.Context) error {
		if err := tc.untilAdmitted(ctx, tc.checkRecorded); err != nil {
			return err
		}
		return tc.failed(ctx, tc.stop(ctx))
	})
}

// Terminate implements exec.Controller.
func (tc *taskController) Terminate(ctx context.Context) error {
	tc.beginStop()
	return tc.do(ctx, func(ctx context.Context) error {
		if err := tc.tryTakeOver(ctx); err != nil {
			return err
		}
		return tc.runner.TerminateTask(ctx, tc.task.ID)
	})
}

// Remove implements exec.Controller. It cancels the current call, shuts the task down
// and removes it; a process that does not stop in time is killed. It ignores the end
// of ctx, because the agent does not wait when it stops.
func (tc *taskController) Remove(ctx context.Context) error {
	tc.cancel()
	tc.stopIfDeleted()
	defer tc.e.balancers.release(tc.e.c)
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), removeTimeout+2*killTimeout) // a cancelled stop still drains
	defer cancel()
	if err := tc.lock(ctx); err != nil {
		return err
	}
	defer tc.unlock()
	if tc.gone {
		return nil
	}
	tc.gone = true
	defer tc.e.c.tasks.forget(tc)
	stopCtx, cancelStop := context.WithTimeout(ctx, removeTimeout)
	defer cancelStop()
	_ = tc.tryTakeOver(stopCtx) // if the runner restores the task later, it stops it as an unassigned one
	id := tc.task.ID
	if err := tc.runner.ShutdownTask(stopCtx, id); err != nil {
		tc.e.c.log.Info("killing a task that does not stop", "task", tc.task.Name, "error", err)
		if err := tc.runner.TerminateTask(ctx, id); err != nil {
			return err
		}
	}
	return tc.runner.RemoveTask(ctx, id)
}

// Close implements exec.Controller.
func (tc *taskController) Close() error {
	tc.cancel()
	tc.e.c.tasks.forget(tc)
	return nil
}

// stop ends the task after its drain delay. A displaced one gets no delay and no grace period, in which it would speak
// for its successor, and might tell its peers that the slot leaves their cluster.
func (tc *taskController) stop(ctx context.Context) error {
	defer tc.e.balancers.release(tc.e.c)
	if err := tc.tryTakeOver(ctx); err != nil {
		return err
	}
	if err := tc.delayStop(ctx); err != nil {
		return err
	}
	if tc.displaced() {
		return tc.runner.TerminateTask(ctx, tc.task.ID)
	}
	return tc.runner.ShutdownTask(ctx, tc.task.ID)
}

// displaced reports whether the managers have given the task's stable slot to a successor while this node was down.
func (tc *taskController) displaced() bool { return tc.e.c.assignment(tc.task.ID).displaced }

// stopRemoved stops a task that has no replacement, and reports whether it has ended. After a cancelled Wait, SwarmKit
// pauses for a second before it calls Shutdown and reports the end. So Wait succeeds instead. SwarmKit then reports the
// state "complete", which [taskSet.amend] corrects.
func (tc *taskController) stopRemoved() bool {
	tc.beginStop()
	tc.wasRemoved.Store(tc.do(tc.ctx, tc.stop) == nil) // Shutdown tries again, and reports the error
	return tc.wasRemoved.Load()
}

// shutdownEarly begins to stop a displaced task, or one of a drained node that has no drain delay. SwarmKit cancels Wait
// when it gets the order, but calls Shutdown a second later; connections from that second would be cut soon. Any other
// task keeps that second, in which gossip spreads the address of its replacement.
func (tc *taskController) shutdownEarly() {
	_ = tc.do(tc.ctx, tc.stop) // Shutdown reports it
}

// stopSurvivor stops a task that still runs although it counts as ended, so that SwarmKit makes no call for it. The
// managers record that state for a node that is down, and an agent that has lost its database believes them.
func (tc *taskController) stopSurvivor() {
	_ = tc.do(tc.ctx, func(ctx context.Context) error { // it fails for a task without a record, as is usual
		if err := tc.prepareRestored(ctx); err != nil {
			return err
		}
		return tc.failed(ctx, tc.stop(ctx))
	})
}
