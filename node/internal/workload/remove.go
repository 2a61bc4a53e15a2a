package workload

import (
	"errors"
	"strconv"

	"github.com/moby/moby/api/types/events"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox"
)

// Abort ends a task whose start has failed, without waiting for its processes.
func (t *Task) Abort() {
	if session := t.initSession(); session != nil {
		_ = session.Stop(unix.SIGKILL, 0) // it may have gone
	}
	t.killSilentInit()
	t.end()
}

// evict ends a task that may no longer use its addresses. Its init ends the processes, and
// gives them the reason.
func (t *Task) evict(reason string) {
	t.mu.Lock()
	t.proc.expelled = reason
	t.mu.Unlock()
	t.runner.server.End(t.id, reason)
	t.end()
}

// end takes a live task off its networks and records its exit status. An init that connects
// afterwards ends its command.
func (t *Task) end() { t.endIf(func() bool { return true }) }

// endIf is like end if condition holds, which is called with the mutex held. It reports
// whether this call has ended the task.
func (t *Task) endIf(condition func() bool) bool {
	t.mu.Lock()
	ends := t.state.live() && condition()
	if ends {
		t.endLocked()
	}
	t.mu.Unlock()
	if ends && t.owner == ownerCommand {
		t.warn("remove its record", t.Remove())
	}
	return ends
}

// endLocked releases the parts of a live task, and moves it to stateEnded.
func (t *Task) endLocked() {
	t.proc.stopDeadline()
	t.net.leave()
	if t.proc.checker != nil {
		t.warn("stop its health check", t.proc.checker.Stop(helperTimeout))
	}
	if t.proc.session != nil {
		t.mounts.recordUse()
	}
	t.ports.close()
	t.ns.guard.Remove()
	t.net.releaseClaims()
	// isInit, because a record may be older than the last boot.
	if exited := t.proc.end(); !exited && t.owner == ownerService && (t.proc.session != nil || t.proc.init.isInit()) {
		t.runner.remnants.add(t.proc.init, t.spec)
	}
	switch t.owner { // a container publishes its own end, once its state shows that
	case ownerCommand:
		t.publish(events.ActionDie, nil)
	case ownerService:
		t.publish(events.ActionDie, map[string]string{"exitCode": strconv.Itoa(t.proc.exit.Code)}) // before a waiter publishes a stop
	}
	if t.transitionLocked(eventEnd); t.owner != ownerCommand {
		t.warn("record its end", t.saveLocked())
	}
}

// Remove deletes the record of a task that has ended, and gives its addresses back to the
// swarm. A service's task also loses its files and log, but its slot keeps the volumes
// that have data. Further calls do nothing.
func (t *Task) Remove() error {
	if err := t.fillSlotVolumes(); err != nil { // else its files would be lost
		return err
	}
	t.mu.Lock()
	first := t.transitionLocked(eventRemove)
	t.mu.Unlock()
	if !first {
		return nil
	}
	defer close(t.removed)
	r := t.runner
	err := r.files.remove(t.id) // first, so that Join does not restore it
	r.forget(t)
	if t.spec != nil {
		t.warn("remove its cgroup", r.cfg.Cgroup.Remove(t.id))
	}
	t.releaseAddresses(t.attachmentIDs()...)
	if t.owner != ownerService {
		return err
	}
	t.publish(events.ActionDestroy, nil)
	r.releaseSlotVolumes(t.id, t.spec)
	return errors.Join(err, r.RemoveFiles(t.id, t.spec.Log))
}

// RemoveFiles deletes the log of a container and the files that it wrote, and releases its
// image.
func (r *Runner) RemoveFiles(id string, log model.LogLimits) error {
	r.cfg.Images.RemoveFiles(id)
	return sandbox.RemoveLogs(r.files.logConfig(id, log))
}
