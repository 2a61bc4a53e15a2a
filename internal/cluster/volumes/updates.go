package volumes

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"time"

	gogotypes "github.com/gogo/protobuf/types"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/api/defaults"
	"github.com/moby/swarmkit/v2/api/naming"
	"github.com/moby/swarmkit/v2/manager/orchestrator"
	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model"
)

/* Updates of stable slots

The members of a cluster lose their quorum if an update stops one while another is missing. SwarmKit's updater does not
look at the other slots. So the leader checks each stop before the task's node hears of it (see [Resumer]), and defers the
stop if too many members would be down. The update's parallelism is the limit, like maxUnavailable in Kubernetes.

A deferred task keeps running, its successor stays held, and the updater waits for that successor. The marks are in the
store, so a new leader goes on with them. */

const (
	// markDeferred is on a running task whose node has not been told to stop it. The value is the reason, for users.
	markDeferred = "ovnd.stop-deferred"
	// markStopping is on a task of a stable slot whose node may have got the order to stop it.
	markStopping = "ovnd.stopping"
)

// IsDeferred reports whether a task keeps running although an update has ordered its stop.
func IsDeferred(t *swarmapi.Task) bool { return isOrderedToStop(t) && len(marks(t, markDeferred)) > 0 }

// allowStop lets the order to stop a task reach its node.
func allowStop(t *swarmapi.Task) {
	setMarks(t, markDeferred)
	setMarks(t, markStopping, "true")
}

// withdrawStop makes a task current again. Its node must not have got the order to stop it.
func withdrawStop(tx store.Tx, t *swarmapi.Task) error {
	t.DesiredState = swarmapi.TaskStateRunning
	setMarks(t, markDeferred)
	setMarks(t, markStopping)
	setMarks(t, markResumed, "true")
	return store.UpdateTask(tx, t)
}

// awaitOccupant says why the successor of a task in a stable slot waits.
func awaitOccupant(t *swarmapi.Task) string {
	if IsDeferred(t) {
		return marks(t, markDeferred)[0]
	}
	return fmt.Sprintf("waiting for task %s to end: a stable slot has one task at a time", naming.Task(t))
}

// ReviewUpdates lets the deferred stops go on that have become safe. Only the leader may call it.
func ReviewUpdates(s *store.MemoryStore) error {
	var deferred []*swarmapi.Task
	s.View(func(tx store.ReadTx) {
		deferred, _ = store.FindTasks(tx, store.ByCustomPrefix("", markDeferred, "")) // it fails only for other selectors
	})
	var changes []func(store.Tx) error
	var services []string
	for _, t := range slices.DeleteFunc(deferred, func(t *swarmapi.Task) bool { return !IsDeferred(t) }) {
		changes = append(changes, func(tx store.Tx) error { return reviewStop(tx, t.ID) })
		if !slices.Contains(services, t.ServiceID) {
			services = append(services, t.ServiceID)
			changes = append(changes,
				func(tx store.Tx) error { return updateMissing(tx, t.ServiceID) },
				func(tx store.Tx) error { return applyFailureAction(tx, t.ServiceID) })
		}
	}
	return Apply(s, changes)
}

// reviewStop allows, defers or withdraws the stop of a task.
func reviewStop(tx store.Tx, taskID string) error {
	t := store.GetTask(tx, taskID)
	if t == nil || !isOrderedToStop(t) || len(marks(t, markStopping)) > 0 {
		return nil
	}
	m := readMembers(tx, t.ServiceID)
	if m == nil && !IsDeferred(t) {
		return nil
	}
	reason := ""
	if m != nil && m.mayDefer(t) {
		if IsDeferred(t) && !m.isDirty(t) && len(marks(t, markSuperseded)) == 0 {
			return withdrawStop(tx, t) // after a rollback
		}
		reason = m.whyDefer(t)
	}
	switch {
	case reason == "":
		allowStop(t)
	case slices.Contains(marks(t, markDeferred), reason):
		return nil
	default:
		setMarks(t, markDeferred, reason)
	}
	return store.UpdateTask(tx, t)
}

// members has the tasks of a service with stable slots.
type members struct {
	tx      store.ReadTx
	service *swarmapi.Service
	slots   [][]*swarmapi.Task // slot 1 comes first, and in each slot the oldest task
}

// readMembers returns nil unless the service has stable slots.
func readMembers(tx store.ReadTx, serviceID string) *members {
	s := store.GetService(tx, serviceID)
	if s == nil || !label.StableSlots.Of(s.Spec.Annotations.Labels) || s.Spec.GetReplicated() == nil {
		return nil
	}
	m := &members{tx: tx, service: s, slots: make([][]*swarmapi.Task, min(s.Spec.GetReplicated().Replicas, model.MaxStableSlots))}
	tasks, _ := store.FindTasks(tx, store.ByServiceID(s.ID)) // it fails only for other selectors
	slices.SortFunc(tasks, byCreation)
	for _, t := range tasks {
		if m.has(t) {
			m.slots[t.Slot-1] = append(m.slots[t.Slot-1], t)
		}
	}
	return m
}

func (m *members) has(t *swarmapi.Task) bool { return t.Slot > 0 && t.Slot <= uint64(len(m.slots)) }

func (m *members) isDirty(t *swarmapi.Task) bool {
	return orchestrator.IsTaskDirty(m.service, t, store.GetNode(m.tx, t.NodeID))
}

// mayDefer reports whether an update has ordered the stop of a task that serves. Other stops never wait: those of a
// drain, of a move, and of a member that is missing itself.
func (m *members) mayDefer(t *swarmapi.Task) bool {
	n := store.GetNode(m.tx, t.NodeID)
	if !m.has(t) || orchestrator.InvalidNode(n) || !m.isSettled(t) {
		return false
	}
	byUpdate := IsDeferred(t) || m.isDirty(t)
	for _, next := range m.slots[t.Slot-1] {
		if next.ID != t.ID && isWanted(next) && !IsHeld(next) {
			return false // it has taken the slot while the node was down
		}
		// A quick rollback leaves only this trace of the update. A task that has resumed has older traces.
		isRecent := byCreation(next, t) > 0 && (isWanted(next) || len(marks(t, markResumed)) == 0)
		byUpdate = byUpdate || isRecent && !sameSpec(next.Spec, t.Spec)
	}
	return byUpdate
}

// sameSpec ignores the placement, which the leader changes in held tasks.
func sameSpec(a, b swarmapi.TaskSpec) bool {
	a.Placement, b.Placement = nil, nil
	return reflect.DeepEqual(a, b)
}

// isSettled reports whether a task runs, and has passed its health check. A member in a crash loop runs for a moment
// each time. So if the slot's history has a crash, the task also has to last for the update's monitoring period.
func (m *members) isSettled(t *swarmapi.Task) bool {
	if t.Status.State != swarmapi.TaskStateRunning {
		return false
	}
	if !slices.ContainsFunc(m.slots[t.Slot-1], hasCrashed) {
		return true
	}
	since, err := gogotypes.TimestampFromProto(t.Status.AppliedAt)
	return err != nil || time.Since(since) >= m.monitor()
}

func hasCrashed(t *swarmapi.Task) bool {
	return t.Status.State == swarmapi.TaskStateFailed || t.Status.State == swarmapi.TaskStateCompleted
}

// serves reports whether a task counts as its slot's member.
func (m *members) serves(t *swarmapi.Task) bool {
	if !isWanted(t) && !IsDeferred(t) || !m.isSettled(t) {
		return false
	}
	n := store.GetNode(m.tx, t.NodeID)
	return !orchestrator.InvalidNode(n) && n.Status.State == swarmapi.NodeStatus_READY
}

// config returns the settings of the update or rollback that is under way.
func (m *members) config() *swarmapi.UpdateConfig {
	if status := m.service.UpdateStatus; status != nil && status.State == swarmapi.UpdateStatus_ROLLBACK_STARTED {
		return cmp.Or(m.service.Spec.Rollback, defaults.Service.Rollback)
	}
	return cmp.Or(m.service.Spec.Update, defaults.Service.Update)
}

// whyDefer returns why the stop of a task has to wait, or "".
func (m *members) whyDefer(t *swarmapi.Task) string {
	if IsDeferred(t) && isPaused(m.service) { // the updater may not know of the pause
		return "the update is paused: update the service again, or roll it back"
	}
	var missing []int
	for i, slot := range m.slots {
		if uint64(i+1) != t.Slot && !slices.ContainsFunc(slot, m.serves) {
			missing = append(missing, i+1)
		}
	}
	if limit := m.config().Parallelism; limit == 0 || uint64(len(missing)) < limit {
		return ""
	}
	name, more := m.service.Spec.Annotations.Name, ""
	if len(missing) > 1 {
		more = fmt.Sprintf(" and %d more", len(missing)-1)
	}
	return fmt.Sprintf(`the update waits for %s.%d%s to run and be healthy, so that no further member is down. To go on without that: "ovnd service update --update-parallelism %d %[1]s"`,
		name, missing[0], more, len(missing)+1)
}

// updateMissing gives a missing member the service's spec, which may be what mends it. The updater would come to that
// slot only after the deferred one.
func updateMissing(tx store.Tx, serviceID string) error {
	m := readMembers(tx, serviceID)
	if m == nil || m.service.SpecVersion == nil || isPaused(m.service) {
		return nil
	}
	i := slices.IndexFunc(m.slots, m.isOutdatedAndMissing) // one at a time keeps the transaction small
	if i < 0 {
		return nil
	}
	if last := m.slots[i][len(m.slots[i])-1]; isWanted(last) {
		last.DesiredState = swarmapi.TaskStateShutdown
		if err := store.UpdateTask(tx, last); err != nil {
			return err
		}
	}
	next := newTask(tx, m.service, uint64(i+1))
	setMarks(next, markResumed, "true") // the updater's own task for this slot is needless
	return store.CreateTask(tx, next)
}

// applyFailureAction pauses an update or rolls it back, as its service asks, if it waits for members that fail. The
// updater would wait forever: it watches only the tasks that it has replaced itself, and none during the last slot.
func applyFailureAction(tx store.Tx, serviceID string) error {
	m := readMembers(tx, serviceID)
	if m == nil || !IsUpdating(m.service) || m.config().FailureAction == swarmapi.UpdateConfig_CONTINUE {
		return nil
	}
	failures := 0
	for _, slot := range m.slots {
		if m.hasFailed(slot) {
			failures++
		}
	}
	if float32(failures) <= m.config().MaxFailureRatio*float32(len(m.slots)) {
		return nil
	}
	switch s, status := m.service, m.service.UpdateStatus; {
	case status.State == swarmapi.UpdateStatus_ROLLBACK_STARTED:
		status.State, status.Message = swarmapi.UpdateStatus_ROLLBACK_PAUSED, "rollback paused due to failure of a member"
	case m.config().FailureAction == swarmapi.UpdateConfig_PAUSE || s.PreviousSpec == nil:
		status.State, status.Message = swarmapi.UpdateStatus_PAUSED, "update paused due to failure of a member"
	default:
		status.State, status.Message = swarmapi.UpdateStatus_ROLLBACK_STARTED, "update rolled back due to failure of a member"
		s.Spec, s.SpecVersion, s.PreviousSpec, s.PreviousSpecVersion = *s.PreviousSpec, s.PreviousSpecVersion, nil, nil
	}
	return store.UpdateService(tx, m.service)
}

// hasFailed reports whether a slot's task with the update's spec has crashed within the monitoring period, or for good.
func (m *members) hasFailed(slot []*swarmapi.Task) bool {
	for i, t := range slot {
		isNewCrash := hasCrashed(t) && !m.isDirty(t) && t.Status.AppliedAt.Compare(m.service.UpdateStatus.StartedAt) >= 0
		if isNewCrash && (m.longestRun(slot, i) < m.monitor() || !slices.ContainsFunc(slot, isWanted)) {
			return true
		}
	}
	return false
}

// longestRun returns how long slot[i], which has ended, can have run. Its status has lost the time of its start.
func (m *members) longestRun(slot []*swarmapi.Task, i int) time.Duration {
	since := func(event *gogotypes.Timestamp) time.Duration {
		begin, _ := gogotypes.TimestampFromProto(event) // a missing time is long ago
		end, _ := gogotypes.TimestampFromProto(slot[i].Status.AppliedAt)
		return end.Sub(begin)
	}
	run := since(slot[i].Meta.CreatedAt)
	if i == 0 {
		return run
	}
	before := slot[i-1]
	if run = min(run, since(before.Status.AppliedAt)); hasCrashed(before) && !m.isDirty(before) {
		delay, _ := gogotypes.DurationFromProto(cmp.Or(cmp.Or(before.Spec.Restart, defaults.Service.Task.Restart).Delay, defaults.Service.Task.Restart.Delay))
		run -= delay
	}
	return run
}

func (m *members) monitor() time.Duration {
	period, _ := gogotypes.DurationFromProto(cmp.Or(m.config().Monitor, defaults.Service.Update.Monitor)) // the API has checked it
	return period
}

// isOutdatedAndMissing reports whether the last task of a slot has an old spec, and neither runs nor gets a successor.
func (m *members) isOutdatedAndMissing(slot []*swarmapi.Task) bool {
	if len(slot) == 0 {
		return false
	}
	last, earlier := slot[len(slot)-1], slot[:len(slot)-1]
	if !m.isDirty(last) || slices.ContainsFunc(earlier, func(t *swarmapi.Task) bool { return isWanted(t) || IsDeferred(t) }) {
		return false
	}
	if isWanted(last) {
		return last.Status.State < swarmapi.TaskStateRunning
	}
	return last.DesiredState == swarmapi.TaskStateShutdown && last.Status.State > swarmapi.TaskStateRunning // by its restart policy
}

func isPaused(s *swarmapi.Service) bool {
	status := s.UpdateStatus
	return status != nil && (status.State == swarmapi.UpdateStatus_PAUSED || status.State == swarmapi.UpdateStatus_ROLLBACK_PAUSED)
}

// IsUpdating reports whether an update or a rollback of a service is under way.
func IsUpdating(s *swarmapi.Service) bool {
	status := s.UpdateStatus
	return status != nil && (status.State == swarmapi.UpdateStatus_UPDATING || status.State == swarmapi.UpdateStatus_ROLLBACK_STARTED)
}
