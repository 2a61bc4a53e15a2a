package node

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"

	"github.com/moby/moby/api/types/events"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/sandbox"
)

// ShutdownTask implements cluster.TaskRunner. It drains the task first.
func (t *taskRunner) ShutdownTask(ctx context.Context, taskID string) error {
	st, err := t.find(taskID)
	if err != nil {
		return nil // removed already
	}
	t.drain(ctx, st)
	sig := unix.SIGTERM
	if name := st.Task.Task.StopSignal; name != "" {
		if sig, err = stopSignal(name); err != nil {
			return err
		}
	}
	running := !st.ended()
	if running {
		t.sandboxes.announce(st, events.ActionKill, signalAttribute(sig))
	}
	err = t.stop(ctx, st, sig, st.Task.Task.StopGrace)
	if running && err == nil {
		t.sandboxes.announce(st, events.ActionStop, nil)
	}
	return err
}

// TerminateTask implements cluster.TaskRunner.
func (t *taskRunner) TerminateTask(ctx context.Context, taskID string) error {
	st, err := t.find(taskID)
	if err != nil {
		return nil
	}
	return t.stop(ctx, st, unix.SIGKILL, 0)
}

// withdraw takes a task whose processes have ended out of its services, without
// waiting for the other nodes.
func (t *taskRunner) withdraw(st *sandboxState) {
	t.sandboxes.mu.Lock()
	defer t.sandboxes.mu.Unlock()
	m := t.sandboxes.member
	if m == nil || st.ended() || st.task.draining {
		return
	}
	st.task.draining = true
	for _, in := range st.attachments() {
		if in.port == nil || in.attachment.Service == nil {
			continue
		}
		if err := m.AddEndpoint(in.NetworkID, t.sandboxes.endpointLocked(st, in)); err != nil {
			t.log.Warn("cannot withdraw an ended task", "task", st.Spec.Name, "network", in.NetworkName, "error", err)
		}
	}
}

// drain takes the task out of its services' names and load balancers, on all
// nodes.
func (t *taskRunner) drain(ctx context.Context, st *sandboxState) {
	t.sandboxes.mu.Lock()
	m := t.sandboxes.member
	ready := st.Task.Ready && !st.ended() && !st.task.draining && m != nil
	st.task.draining = true
	t.sandboxes.mu.Unlock()
	if !ready {
		return
	}
	endpoints := make(map[string]string)
	for _, in := range st.attachments() {
		if in.attachment.Service != nil {
			endpoints[in.NetworkID] = in.EndpointID
		}
	}
	if err := m.Drain(ctx, endpoints); err != nil {
		t.log.Info("a task stops before all nodes know", "task", st.Spec.Name, "error", err)
	}
}

// stop ends the task and returns when it has ended.
func (t *taskRunner) stop(ctx context.Context, st *sandboxState, sig syscall.Signal, grace time.Duration) error {
	t.sandboxes.mu.Lock()
	session := st.session
	t.sandboxes.mu.Unlock()
	if session == nil {
		// Its init has not connected. It ends when it does: the node no longer
		// knows it then.
		t.sandboxes.Detach(st.Spec.ID)
		return nil
	}
	if err := session.Stop(sig, grace); err != nil && !st.task.finished() {
		t.log.Warn("cannot tell a task to stop", "task", st.Spec.Name, "error", err)
	}
	select {
	case <-st.task.gone:
		return nil
	case <-time.After(grace + killTimeout + sandbox.DrainTimeout):
		return fmt.Errorf("task %s did not end within %v", st.Spec.Name, grace+killTimeout+sandbox.DrainTimeout)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// RemoveTask implements cluster.TaskRunner.
func (t *taskRunner) RemoveTask(ctx context.Context, taskID string) error {
	st, err := t.find(taskID)
	if err != nil {
		return nil
	}
	if err := t.stop(ctx, st, unix.SIGKILL, 0); err != nil {
		return err
	}
	return t.remove(st)
}

// remove deletes the record and the log of a task that has ended.
func (t *taskRunner) remove(st *sandboxState) error {
	t.sandboxes.mu.Lock()
	delete(t.sandboxes.byID, st.Spec.ID)
	t.sandboxes.mu.Unlock()
	st.task.once.removed.Do(func() { close(st.task.removed) })
	t.sandboxes.announce(st, events.ActionDestroy, nil)
	t.images.RemoveFiles(st.Spec.ID)
	if err := t.cgroup.Remove(st.Spec.ID); err != nil {
		t.log.Warn("cannot remove the cgroup of a task", "task", st.Spec.Name, "error", err)
	}
	files := t.sandboxes.files
	return errors.Join(files.remove(st.Spec.ID), sandbox.RemoveLogs(files.logConfig(st.Spec.ID, st.Task.Task.Log)))
}
