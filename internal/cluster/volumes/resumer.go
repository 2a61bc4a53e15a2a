package volumes

import (
	"errors"
	"log/slog"
	"math"
	"reflect"
	"slices"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/api/naming"
	"github.com/moby/swarmkit/v2/manager/orchestrator"
	"github.com/moby/swarmkit/v2/manager/orchestrator/restart"
	"github.com/moby/swarmkit/v2/manager/state/store"
)

// errNodeDown ends a session that has timed out. Its connection could still deliver a message after the outage.
var errNodeDown = errors.New("the node has missed its heartbeats, and needs a new session")

// A Resumer lets the pinned tasks of one node go on after an outage. An agent never takes back the stop of a task, so
// the leader passes each message of the node's session through [Resumer.Revise].
type Resumer struct {
	Log   *slog.Logger
	Store *store.MemoryStore
	// StillRuns reports whether the node ran a task when the session began, and had no order to stop it.
	StillRuns func(taskID string) bool
	// Restarts returns the restart supervisor of the replicated services.
	Restarts func() (*restart.Supervisor, error)
}

// Revise resumes the tasks that a message would stop without need, and corrects the message. After an error the
// message must not be sent.
func (r *Resumer) Revise(m *swarmapi.AssignmentsMessage) error {
	pinned := r.pinnedAssignments(m)
	if len(pinned) == 0 {
		return nil
	}
	err := r.Store.Batch(func(b *store.Batch) error {
		for _, a := range pinned {
			if err := b.Update(func(tx store.Tx) error { return r.review(tx, a.GetTask().ID) }); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	r.Store.View(func(tx store.ReadTx) {
		for _, a := range pinned {
			correct(tx, a)
		}
	})
	return nil
}

// pinnedAssignments returns the parts of a message that stop a running pinned task, or bring a new one.
func (r *Resumer) pinnedAssignments(m *swarmapi.AssignmentsMessage) (pinned []*swarmapi.Assignment) {
	r.Store.View(func(tx store.ReadTx) {
		for _, change := range m.Changes {
			t := change.Assignment.GetTask()
			if t == nil || change.Action != swarmapi.AssignmentChange_AssignmentActionUpdate {
				continue
			}
			if (isOrderedToStop(t) || t.Status.State == swarmapi.TaskStateAssigned) && isPinned(store.GetService(tx, t.ServiceID)) {
				pinned = append(pinned, change.Assignment)
			}
		}
	})
	return pinned
}

// correct gives an assignment the desired state of the store, if its task has resumed or is removed. The dispatcher
// makes messages from events, which may be older than that decision. It also takes out a stop that is deferred.
func correct(tx store.ReadTx, a *swarmapi.Assignment) {
	t := a.GetTask()
	desired := swarmapi.TaskStateRemove
	if now := store.GetTask(tx, t.ID); now != nil {
		if desired = now.DesiredState; IsDeferred(now) {
			desired = swarmapi.TaskStateRunning
		}
	}
	if desired < t.DesiredState || desired == swarmapi.TaskStateRemove {
		t = t.Copy() // the original is the store's
		t.DesiredState = desired
		a.Item = &swarmapi.Assignment_Task{Task: t}
	}
}

// review resumes a task if it can, and removes the needless successors in its slot. It defers a stop that an update must
// not make yet.
func (r *Resumer) review(tx store.Tx, taskID string) error {
	t := store.GetTask(tx, taskID)
	if t == nil {
		return nil
	}
	if MayResume(tx, t) {
		if err := r.resume(tx, t); err != nil {
			return err
		}
	}
	for _, resumed := range append(othersInSlot(tx, t), t) {
		for _, next := range needlessSuccessors(tx, resumed) {
			if err := Dismiss(tx, next, resumed.NodeID); err != nil {
				return err
			}
		}
	}
	return reviewStop(tx, taskID)
}

// resume withdraws the order to stop a task, if its node has returned with it.
func (r *Resumer) resume(tx store.Tx, t *swarmapi.Task) error {
	if isDown(tx, t.NodeID) {
		return errNodeDown
	}
	if !r.StillRuns(t.ID) {
		return nil
	}
	if err := r.refundAttempt(tx, t); err != nil {
		return err
	}
	r.Log.Info("a pinned task resumes after its node's outage", "task", naming.Task(t), "node", t.NodeID)
	return withdrawStop(tx, t)
}

// refundAttempt keeps an outage from counting against the restart policy's max-attempts. The supervisor cannot forget
// one restart, so it gets the slot's history anew. That is in the store: each task but the first was a restart.
func (r *Resumer) refundAttempt(tx store.ReadTx, t *swarmapi.Task) error {
	if t.Slot == 0 || t.Spec.Restart == nil || t.Spec.Restart.MaxAttempts == 0 { // global services count only failures
		return nil
	}
	restarts, err := r.Restarts()
	if err != nil {
		return err
	}
	history := append(slices.DeleteFunc(othersInSlot(tx, t), func(other *swarmapi.Task) bool {
		return byCreation(other, t) > 0 || other.DesiredState == swarmapi.TaskStateRemove || !reflect.DeepEqual(other.SpecVersion, t.SpecVersion)
	}), t)
	slices.SortFunc(history, byCreation)
	slot := orchestrator.SlotTuple{ServiceID: t.ServiceID, Slot: t.Slot}
	// A restart with another version of the spec clears the slot's history.
	restarts.RecordRestartHistory(slot, &swarmapi.Task{ServiceID: t.ServiceID, Spec: t.Spec, SpecVersion: &swarmapi.Version{Index: math.MaxUint64}})
	for _, restarted := range history[1:] {
		restarts.RecordRestartHistory(slot, restarted)
	}
	return nil
}
