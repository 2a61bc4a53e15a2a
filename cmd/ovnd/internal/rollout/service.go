package rollout

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/label"
)

// continueAdvice is for a service whose tasks end with 0 during an update.
const continueAdvice = `. The swarm takes any early end for a failure: set the update's failure action to "continue"`

// A stall is a time in which no node works on a task of the service.
type stall struct {
	since time.Time
	// Another worst state, or another number of ready slots, is progress.
	worst slotState
	ready int
}

// judgeService judges a service by its slots and its update.
func (j judge) judgeService(slots []slot) Status {
	s := Status{Wanted: j.wanted(len(slots))}
	for _, one := range slots {
		v := j.judgeSlot(one)
		v.Current = one.current
		s.Slots = append(s.Slots, v)
	}
	j.addConditions(&s)
	ready := s.count(func(v Slot) bool { return v.state == slotReady })
	worst := j.worstSlot(&s, ready)
	isOverdue := j.isOverdue(&s, worst.state, ready)
	if worst.state == slotReady {
		j.describeReady(&s)
	} else {
		describeUnready(&s, worst, ready, isOverdue)
	}
	j.judgeUpdate(&s, isOverdue)
	return s
}

// wanted returns the number of tasks that the service needs. For a global one that is known by its slots.
func (j judge) wanted(slots int) int {
	switch {
	case !j.spec.isGlobal():
		return j.spec.replicas()
	case j.spec.isJob(), j.waited() < placementTime: // a job that has run nowhere is not done
		return max(slots, 1)
	}
	return slots
}

func (s *Status) count(is func(Slot) bool) (n int) {
	for _, v := range s.Slots {
		if is(v) {
			n++
		}
	}
	return n
}

// addConditions adds up what the slots have reached.
func (j judge) addConditions(s *Status) {
	s.Started = s.Wanted == 0 || s.count(func(v Slot) bool { return v.Started }) > 0
	s.Healthy = s.count(func(v Slot) bool { return v.Healthy }) >= s.Wanted
	s.Completed = s.count(func(v Slot) bool { return v.Completed }) >= s.Wanted
	s.Up = min(s.count(func(v Slot) bool { return v.Completed || v.Healthy && !j.spec.isJob() }), s.Wanted)
	for _, v := range s.Slots {
		if v.hasEnded {
			s.HasEnded, s.Task = true, cmp.Or(s.Task, v.culprit)
		}
		s.Verifying = max(s.Verifying, v.verifying)
	}
	if j.MonitorAll && !j.isProven(s) {
		s.Verifying = max(s.Verifying, j.monitor()-j.waited())
	}
	s.Verifying = max(s.Verifying, j.labelsPending())
	if s.Up < s.Wanted || j.spec.isJob() {
		s.Verifying = 0
	}
}

// worstSlot returns the slot that describes the service. It makes one up if the manager has yet to add or remove slots.
func (j judge) worstSlot(s *Status, ready int) Slot {
	if len(s.Slots) > s.Wanted && j.waited() < placementTime { // a scale-down removes the failing slots first
		return Slot{state: slotQueued}
	}
	if ready >= s.Wanted && !j.mayGainNodes() {
		return Slot{state: slotReady}
	}
	if len(s.Slots) > ready {
		return slices.MaxFunc(s.Slots, func(a, b Slot) int { return int(a.state - b.state) })
	}
	switch {
	case j.waited() < placementTime:
		return Slot{state: slotQueued}
	case j.spec.isGlobal():
		return Slot{state: slotStuck, Text: "no node is eligible: check its constraints, and the availability of the nodes"}
	case j.spec.isJob() && *cmp.Or(j.spec.Mode.ReplicatedJob.MaxConcurrent, new(uint64(1))) == 0:
		return Slot{state: slotStuck, Text: "it may run 0 tasks at a time: raise --max-concurrent"}
	}
	return Slot{state: slotQueued, Text: "waiting for the manager to create a task"}
}

// mayGainNodes reports whether the manager may have yet to add tasks to a global service whose placement has changed.
func (j judge) mayGainNodes() bool {
	previous := j.service.PreviousSpec
	return j.spec.Mode.Global != nil && previous != nil && j.waited() < placementTime &&
		!reflect.DeepEqual(previous.TaskTemplate.Placement, j.spec.TaskTemplate.Placement)
}

// isOverdue reports whether the service has stalled for longer than its worst slot explains. A slot that finds no node
// may only wait for another task's end, so a service does not stall while a node works on one of its tasks.
func (j judge) isOverdue(s *Status, worst slotState, ready int) bool {
	isBusy := s.count(func(v Slot) bool { return v.state == slotStarting || v.state == slotRetrying }) > 0
	isExcused := worst == slotStuck && j.peers.AreStarting
	if isBusy || isExcused || j.stall.since.IsZero() || j.stall.worst != worst || j.stall.ready != ready {
		j.stall = stall{j.seen.At, worst, ready}
	}
	return j.seen.At.Sub(j.stall.since)-patience > j.usualWait(worst)
}

// usualWait returns how long a service may be idle by design, given its worst slot.
func (j judge) usualWait(worst slotState) time.Duration {
	switch worst {
	case slotReady, slotOutdated: // the updater pauses after each task, and after the last
		config := j.updateConfig()
		return 2*config.Delay + cmp.Or(config.Monitor, DefaultMonitor)
	case slotBlocked:
		return label.MaxDrainDelay + *cmp.Or(j.spec.container().StopGracePeriod, new(defaultStopGrace))
	case slotQueued:
		return patience
	default:
		return 0
	}
}

// updateConfig returns the settings of the update or rollback that is under way.
func (j judge) updateConfig() *swarm.UpdateConfig {
	if j.isRollingBack() {
		return cmp.Or(j.spec.RollbackConfig, &swarm.UpdateConfig{})
	}
	return cmp.Or(j.spec.UpdateConfig, &swarm.UpdateConfig{})
}

func (j judge) describeReady(s *Status) {
	s.Phase, s.Text = Ready, "ready"
	switch {
	case s.Verifying > 0 && (j.MonitorAll || j.labelsPending() > 0):
		s.Phase, s.Text = Starting, "running"
	case s.Wanted == 0 && j.spec.isGlobal():
		s.Warning = "it has no task, because no node is eligible yet"
	case s.Wanted == 0, !s.Completed, s.Healthy:
	case s.HasEnded:
		s.Text = "done"
	default:
		s.Text = fmt.Sprintf("done; it runs again after %v", j.spec.restartDelay())
	}
}

func describeUnready(s *Status, worst Slot, ready int, isOverdue bool) {
	s.Text, s.Task = cmp.Or(worst.Text, "starting"), cmp.Or(worst.culprit, s.Task)
	switch {
	case worst.state == slotFailed, worst.state == slotStuck && isOverdue:
		s.Phase = Failed
	case isOverdue:
		s.Phase, s.Text = Failed, "it makes no progress: "+s.Text
	case worst.state == slotStuck, worst.state == slotRetrying:
		s.Phase = Troubled
	}
	if s.Wanted > 1 {
		s.Text = fmt.Sprintf("%d of %d tasks are ready; %s", ready, s.Wanted, s.Text)
	}
}

// judgeUpdate applies the verdict of the manager, which monitors an update for longer than its tasks take to start.
func (j judge) judgeUpdate(s *Status, isOverdue bool) {
	switch j.updateState() {
	case swarm.UpdateStateUpdating, swarm.UpdateStateRollbackStarted:
		// With any other failure action, the manager is about to react to the tasks' ends.
		isDone := s.Completed && j.updateConfig().FailureAction == swarm.UpdateFailureActionContinue
		if s.Phase == Ready && s.Wanted > 0 && !isDone && !isOverdue {
			s.Phase, s.Text, s.Completed = Starting, "running", false
		}
	case swarm.UpdateStatePaused:
		j.judgePause(s, "update")
	case swarm.UpdateStateRollbackPaused:
		j.judgePause(s, "rollback")
	default:
	}
	if j.isRolledBack {
		j.judgeRolledBack(s)
	}
}

// judgePause fails a paused update or rollback, unless an end with 0 has paused it after it had reached every slot.
func (j judge) judgePause(s *Status, what string) {
	isComplete := s.count(func(v Slot) bool { return v.state == slotOutdated }) == 0
	if isComplete && j.trigger != nil && hasCompleted(j.trigger) && !j.isRolledBack {
		s.Warning = fmt.Sprintf("its %s has reached every task, but shows as paused, because a task has ended with 0", what)
		return
	}
	s.Phase, s.Started = Failed, true
	if j.isRolledBack { // the trigger belongs to the update
		s.Text = "it is paused: " + s.Text
		return
	}
	s.Text, s.Task = fmt.Sprintf("its %s is paused: %s", what, j.cause()), cmp.Or(j.trigger, s.Task)
}

// judgeRolledBack fails a service once its unwanted rollback has ended, so that the next command finds it at rest.
func (j judge) judgeRolledBack(s *Status) {
	text := "its update was rolled back"
	if j.trigger != nil {
		text += ": " + j.cause()
	}
	s.Conditions, s.HasEnded, s.Task = Conditions{}, false, j.trigger
	switch s.Phase {
	case Ready:
		s.Phase, s.Text, s.Started = Failed, text, true
	case Failed:
		s.Text, s.Started = text+". The rollback has failed too: "+s.Text, true
	default:
		s.Text = "rolling back: " + s.Text
	}
}

// cause says why the manager has paused or rolled back an update.
func (j judge) cause() string {
	switch {
	case j.trigger == nil:
		return j.service.UpdateStatus.Message
	case hasCompleted(j.trigger):
		return endOf(j.trigger) + continueAdvice
	}
	return endOf(j.trigger)
}
