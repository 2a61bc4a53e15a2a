package rollout

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/model"
)

const (
	// patience is how long a slot may keep failing, or be stuck, while no other service is starting.
	patience = 15 * time.Second
	// serviceAttempts and jobAttempts are the least numbers of failures after which a command gives up on a slot that
	// the swarm restarts without end.
	serviceAttempts = 3
	jobAttempts     = 5
	// maxRestartDelay is the longest delay before another attempt that a command waits for, unless a job limits its attempts.
	maxRestartDelay = 30 * time.Second
	// placementTime is the time in which the manager creates the tasks that a change needs.
	placementTime = 3 * time.Second
	// endReportTime is the time in which a node reports that a task has ended.
	endReportTime = 2 * time.Second
	// defaultHealthInterval is Docker's time between two health checks.
	defaultHealthInterval = 30 * time.Second
)

// A slotState says how far a slot is. Later states are worse, and the worst slot describes the service.
type slotState int

const (
	slotReady    slotState = iota
	slotOutdated           // its turn in the update has not come
	slotBlocked            // its task waits for its predecessor to stop, or for the restart delay
	slotQueued             // the manager has not placed its task, and gives no reason
	slotStarting           // a node works on its task
	slotStuck              // it goes on only if something else changes
	slotRetrying           // a task has failed, and another follows
	slotFailed
)

// A Slot is the judgement of one replica, or of a global service's task on one node.
type Slot struct {
	// Current is the task that fills the slot, or was the last to do so.
	Current *swarm.Task
	Text    string

	Conditions
	state     slotState
	culprit   *swarm.Task // whose log explains Text; may be nil
	hasEnded  bool        // with 0, for good
	isProven  bool        // see monitor.go
	verifying time.Duration
}

type slotKey struct {
	number int
	node   string
}

// A slot has the facts about one replica or node.
type slot struct {
	*history
	tasks   []*swarm.Task // oldest first
	current *swarm.Task
}

// slots returns the slots that count, in their order.
func (j judge) slots() (slots []slot) {
	byKey := make(map[slotKey][]*swarm.Task)
	for _, t := range j.seen.Tasks[j.service.ID] {
		key := slotKey{number: t.Slot}
		if j.spec.isGlobal() {
			key.node = t.NodeID
		}
		if t.DesiredState != swarm.TaskStateRemove && (!j.spec.isJob() || j.isUpToDate(&t)) {
			byKey[key] = append(byKey[key], &t)
		}
	}
	inOrder := func(a, b slotKey) int { return cmp.Or(a.number-b.number, cmp.Compare(a.node, b.node)) }
	for _, key := range slices.SortedFunc(maps.Keys(byKey), inOrder) {
		j.histories[key] = cmp.Or(j.histories[key], &history{})
		if s := (slot{j.histories[key], byKey[key], j.currentOf(byKey[key])}); !j.isVacated(s.current) {
			slots = append(slots, s)
		}
	}
	return slots
}

// isUpToDate reports whether a task has its service's spec, or belongs to its job's latest run.
func (j judge) isUpToDate(t *swarm.Task) bool {
	if t.JobIteration != nil && j.service.JobStatus != nil {
		return *t.JobIteration == j.service.JobStatus.JobIteration
	}
	return j.seen.UpToDate[t.ID]
}

// currentOf returns the task that speaks for a slot. That need not be the newest: the rollback of a start-first update
// keeps the old task.
func (j judge) currentOf(tasks []*swarm.Task) *swarm.Task {
	current := tasks[len(tasks)-1]
	for _, t := range slices.Backward(tasks) {
		if !isRetired(t) && j.isUpToDate(t) {
			return t
		}
		if !isRetired(t) && isRetired(current) {
			current = t
		}
	}
	return current
}

// isVacated reports whether a global service's task is only the history of a node that is down or no longer eligible.
func (j judge) isVacated(t *swarm.Task) bool {
	if j.spec.Mode.Global == nil || !isRetired(t) {
		return false
	}
	return !HasEnded(t) || !j.isUpToDate(t) || hasFailed(t) && j.isOld[t.ID]
}

// hasSucceeded reports whether a task has ended in the way that its service is meant to.
func (j judge) hasSucceeded(t *swarm.Task) bool {
	return hasCompleted(t) && (!j.peers.NeedHealthy || !j.spec.restartsAfterSuccess())
}

// lastEnd returns the task whose end has led to the slot's current task, or nil. An end before the change counts only
// during its restart delay.
func (j judge) lastEnd(s slot) *swarm.Task {
	i := slices.Index(s.tasks, s.current)
	if s.last != nil || i == 0 || !isDelayed(s.current) || !HasEnded(s.tasks[i-1]) {
		return s.last
	}
	// An update releases its task at once. But if a restart has brought the new spec, the restart delay still applies.
	awaitsRestart := j.spec.restartDelay() > maxRestartDelay && j.seen.At.Sub(j.firstSeen[s.current.ID]) >= placementTime
	if previous := s.tasks[i-1]; j.isUpToDate(previous) || awaitsRestart {
		return previous
	}
	return nil
}

// judgeSlot judges a slot by its current task, and by the end of the task before.
func (j judge) judgeSlot(s slot) Slot {
	if !j.isUpToDate(s.current) {
		return Slot{state: slotOutdated, Text: "waiting for its update"}
	}
	v, last := j.judgeTask(s), j.lastEnd(s)
	if last == nil || v.state == slotFailed {
		return v
	}
	v.Started, v.Completed = true, v.Completed || hasCompleted(last)
	switch {
	case v.state == slotReady:
	case j.hasSucceeded(last) && !hasFailed(s.current):
		v.state, v.Text = slotReady, endOf(last)
	case v.state != slotStuck && (v.state != slotQueued || isDelayed(s.current)):
		v.state, v.Text = j.judgeRetry(s, last)
		v.culprit = last
	}
	return v
}

// judgeRetry judges a slot that the swarm restarts after a failure. It gives up only when an attempt has failed, never
// while one runs.
func (j judge) judgeRetry(s slot, last *swarm.Task) (slotState, string) {
	limit, isFinal := j.spec.attempts()
	switch delay := j.spec.restartDelay(); {
	case s.failures >= limit && isFinal:
		return slotFailed, endOf(last)
	case s.failures >= limit && s.lastFailed.Sub(s.firstFailed) >= patience:
		return slotFailed, fmt.Sprintf("still restarting after: %s (%d attempts)", endOf(last), s.failures)
	case isDelayed(s.current) && delay > maxRestartDelay && !isFinal:
		return slotStuck, fmt.Sprintf("restarting after: %s (with a delay of %v)", endOf(last), delay)
	}
	return slotRetrying, "restarting after: " + endOf(last)
}

// judgeTask judges a slot by its current task alone.
func (j judge) judgeTask(s slot) Slot {
	t, started := s.current, Conditions{Started: true}
	switch {
	case HasEnded(t):
		return j.judgeEnded(t)
	case j.seen.isLost(t):
		return Slot{state: slotStuck, Text: fmt.Sprintf("its node %s is down", j.seen.nodeName(t)), Conditions: started}
	case isRetired(t):
		return Slot{state: slotStuck, Text: "its task was stopped, and has no successor", Conditions: started}
	case t.Status.State == swarm.TaskStateRunning:
		return j.judgeRunning(s)
	case t.Status.State == swarm.TaskStateStarting:
		return j.judgeStarting(t)
	}
	v := Slot{state: slotStarting, Text: cmp.Or(t.Status.Err, t.Status.Message), culprit: t}
	isTaken := !slices.Contains([]swarm.TaskState{swarm.TaskStateNew, swarm.TaskStatePending, swarm.TaskStateAssigned}, t.Status.State)
	switch {
	case isTaken && (t.Status.State != swarm.TaskStateReady || !isDelayed(t)):
	case isDelayed(t), t.Status.Err == model.SuccessorWaits, slices.ContainsFunc(s.tasks, j.isStopping), j.awaitsRoom(t):
		v.state = slotBlocked
	case t.Status.Err != "":
		v.state, v.Started = slotStuck, true // waiting would not help its dependents
	case t.NodeID == "":
		v.state = slotQueued
	}
	return v
}

// awaitsRoom reports whether a task that finds no node may only lack the port or the resources of a stopping task, of any
// service. Only those count that were stopping when it first found none, so a busy swarm cannot prolong the wait for ever.
func (j judge) awaitsRoom(t *swarm.Task) (awaits bool) {
	if !findsNoNode(t) {
		return false
	}
	blockers, isKnown := j.blockers[t.ID]
	for i := range j.seen.retired {
		if other := &j.seen.retired[i]; j.isStopping(other) {
			if !isKnown {
				blockers = append(blockers, other.ID)
			}
			awaits = awaits || slices.Contains(blockers, other.ID)
		}
	}
	j.blockers[t.ID] = blockers
	return awaits
}

// isStopping reports whether a task is retired, and still runs on a node that can report its end.
func (j judge) isStopping(t *swarm.Task) bool {
	return isRetired(t) && t.Status.State == swarm.TaskStateRunning && !j.seen.isLost(t)
}

func (j judge) judgeEnded(t *swarm.Task) Slot {
	v := Slot{state: slotRetrying, Text: endOf(t), culprit: t, Started: true, Completed: hasCompleted(t)}
	switch {
	case hasCompleted(t) && (isRetired(t) || !j.spec.restartsAfterSuccess()):
		v.state, v.hasEnded = slotReady, true
	case j.hasSucceeded(t):
		v.state = slotReady
	case j.isOld[t.ID] && j.waited() < placementTime: // the change may give the slot another task
		v.state = slotStarting
	case isRetired(t):
		v.state = slotFailed
	case j.isOld[t.ID] && j.spec.restartDelay() > maxRestartDelay: // it was rejected during that delay
		v.state = slotStuck
	}
	return v
}

func (j judge) judgeStarting(t *swarm.Task) Slot {
	v := Slot{state: slotStarting, Text: "waiting for its health check", culprit: t}
	switch {
	case t.Status.Err != "": // its command has not run yet
		v.Text = t.Status.Err
	case j.isChecked[t.ID]:
		v.Started = true
	case j.spec.hasHealthCheck():
		// Its name answers once it is healthy, so dependents wait for the first check. They wait no longer, because
		// the check may need them.
		v.Started = j.waited() > cmp.Or(j.spec.container().Healthcheck.Interval, defaultHealthInterval)+time.Second
	default:
		v.Text = t.Status.Message
	}
	return v
}

// judgeRunning judges a slot whose task runs, as far as the manager knows.
func (j judge) judgeRunning(s slot) Slot {
	t := s.current
	watched, credit := j.seen.At.Sub(j.runningSince[t.ID]), j.credit(s)
	age, hasSign := watched+credit, j.hasSign(s)
	isStable := (hasSign || age >= j.monitor()) && !j.spec.isJob()
	wasStable := credit > 0 && (hasSign || credit >= j.monitor()) // before the change; its node need not be asked
	if lacksProcess(t) && age < endReportTime || isStable && !wasStable && j.hasDied(t) {
		return Slot{state: slotStarting, Text: "starting", culprit: t, Started: true}
	}
	v := Slot{state: slotReady, Text: "running", culprit: t, Started: true, Healthy: true}
	v.isProven = hasSign || credit > 0 && isStable
	if !isStable {
		v.state, v.verifying = slotStarting, j.monitor()-age
	}
	return v
}

// lacksProcess reports whether a running task may have ended with 0 while it started. Its node then reports it as
// running first, but without a process.
func lacksProcess(t *swarm.Task) bool {
	return t.Status.ContainerStatus != nil && t.Status.ContainerStatus.PID == 0
}
