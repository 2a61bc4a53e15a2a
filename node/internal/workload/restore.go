package workload

import (
	"errors"
	"os"
	"slices"
	"time"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

const (
	// ReconnectTimeout is how long a restarted node waits for the init of an earlier task. If
	// the init is known to run, the node waits for aliveTimeout. Inits try once a second.
	ReconnectTimeout = 15 * time.Second
	aliveTimeout     = time.Minute
)

// Join lets tasks use the networks of a swarm, and restores the tasks of an earlier run of
// the node. It calls adopt for each task of a container, which may have ended.
func (r *Runner) Join(m *overlay.Membership, adopt func(*Task)) {
	for _, t := range r.all() {
		t.moveTo(m)
	}
	for _, t := range r.restoreAll(m) {
		if t.spec != nil && !t.hasEnded() {
			// Limits end with the controllers, which the unit switches off between two runs.
			t.warn("enforce its limits again", t.createCgroup())
		}
		switch t.owner {
		case ownerService:
			r.adoptServiceTask(t)
		case ownerContainer:
			adopt(t)
		}
		t.expectReconnect()
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.membership = m
	close(r.joined)
}

// restoreAll registers the recorded tasks that the runner lacks.
func (r *Runner) restoreAll(m *overlay.Membership) (list []*Task) {
	r.mu.Lock()
	defer r.mu.Unlock()
	// A record of an earlier version may have an address that its container has given up. A
	// younger task that has got this address comes later, and takes it over.
	records := r.files.load(r.log)
	slices.SortFunc(records, func(a, b *record) int { return a.Created.Compare(b.Created) })
	for i, rec := range records {
		if r.byID[rec.Spec.ID] != nil {
			continue
		}
		r.adoptSlotVolumes(rec, records[i+1:])
		t := rec.task(r, m)
		t.mu.Lock()
		err := t.net.rejoin()
		t.mu.Unlock()
		if err != nil {
			r.log.Warn("cannot restore a sandbox", "sandbox", t.Name(), "error", err)
			r.remnants.addRecord(rec)
			continue
		}
		if t.hasEnded() {
			r.remnants.addRecord(rec)
		}
		r.addLocked(t)
		list = append(list, t)
	}
	return list
}

// rejoin joins the networks of a restored task, all or none.
func (n *taskNetwork) rejoin() error {
	if !n.state.live() {
		return nil // kept so that its exit status and log can be read
	}
	n.interfaces = slices.DeleteFunc(n.interfaces, n.onRemovedNetwork)
	list := n.interfaces.attached()
	for i, in := range list {
		if err := n.membership.Restore(in.attachment.Attachment, n.info.id); err != nil {
			n.release(list[:i])
			return err
		}
	}
	n.claims.restore(n.interfaces.hiddenAddr(), nil, false)
	n.claims.restore(n.interfaces.bridgeAddr(), n.claimedPorts(), n.ownDevice)
	n.retarget()
	return nil
}

// onRemovedNetwork reports whether an interface is on a local network that no longer exists.
// Only the record of a container that was disconnected by an earlier version has one.
func (n *taskNetwork) onRemovedNetwork(in *networkInterface) bool {
	if in.attachment == nil || !overlay.IsLocalNetwork(in.NetworkID) {
		return false
	}
	_, exists := n.overlay.Local.Find(in.NetworkID)
	return !exists
}

// expectReconnect ends a restored task unless its init reconnects in time.
func (t *Task) expectReconnect() {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case !t.state.live():
	case t.proc.init.ended(): // report the end at once, so that the owner replaces the task
		t.expectInitLocked(0)
	case t.proc.init != process{}:
		t.expectInitLocked(aliveTimeout)
		go t.watchInit(t.proc.init)
	default:
		t.expectInitLocked(ReconnectTimeout)
	}
}

// watchInit ends a restored task if its init ends instead of reconnecting.
func (t *Task) watchInit(init process) {
	for !init.ended() {
		select {
		case <-t.connected:
			return
		case <-t.ended:
			return
		case <-time.After(200 * time.Millisecond):
		}
	}
	t.endIf(t.expectsInitLocked)
}

// UsesBridge reports whether a recorded task that may still run has an address on the gateway
// bridge.
func (r *Runner) UsesBridge() bool {
	return slices.ContainsFunc(r.files.load(r.log), func(rec *record) bool {
		exited := rec.Task != nil && rec.Task.Exit != nil
		return rec.interfaces().bridge() != nil && !exited && !rec.Init.ended()
	})
}

// ForgetSwarm removes records and logs of tasks that were not restored: they belong to a
// swarm that the node has left. Their processes end when they reconnect, because the node
// does not know them.
func (r *Runner) ForgetSwarm() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	var errs []error
	for _, rec := range r.files.load(r.log) {
		if id := rec.Spec.ID; r.byID[id] == nil {
			r.remnants.addRecord(rec)
			errs = append(errs, r.files.remove(id), os.RemoveAll(r.files.lookupFile(id)), sandbox.RemoveLogs(r.files.logConfig(id, model.LogLimits{})))
		}
	}
	return errors.Join(errs...)
}
