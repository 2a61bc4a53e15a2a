package stack

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/docker/cli/cli/compose/convert"
	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/stackfile"
	"github.com/ovnd/ovnd/internal/model"
)

const (
	// patience is how long a service may restart, or lack a node, while no other one is starting.
	patience = 15 * time.Second
	// placementTime is the time after which a global service without tasks is taken to have no nodes.
	placementTime = time.Second
	// endReportTime is the time in which a node reports that a task has ended.
	endReportTime = 2 * time.Second
	// defaultHealthInterval is Docker's time between two health checks.
	defaultHealthInterval = 30 * time.Second
)

// awaitsUpdate is the status of a slot whose turn has not come.
const awaitsUpdate = "waiting for its update"

// A phase says how far a service is.
type phase int

const (
	phaseStarting phase = iota
	phaseTroubled       // tasks have failed or find no node, but the swarm keeps trying
	phaseReady          // all tasks run, or have ended with 0 for good
	phaseFailed
)

// A status is what a view shows of a service.
type status struct {
	phase phase
	text  string      // for the user
	task  *swarm.Task // whose log explains the text; may be nil
	// started, healthy and completed are the conditions of depends_on.
	started, healthy, completed bool
	// hasEnded says that a task has ended with 0 for good, so the service will not be healthy.
	hasEnded bool
}

// A rollout follows one service through a deployment.
type rollout struct {
	*stackfile.Service
	before     *swarm.Service // nil for a new service
	hasGivenUp bool           // before the deployment its last task had failed, and was not restarted
	auth       string
	pulled     string // see Options.Pull

	id        string
	submitted time.Time // zero until the service has been created or updated

	ended         map[string]bool      // IDs of the tasks that had ended before the deployment
	runningSince  map[string]time.Time // by task ID; zero for those that ran before the deployment
	isChecked     map[string]bool      // by task ID; see findChecked
	isConfirmed   map[string]bool      // by task ID; see hasDied
	troubledSince time.Time
	status        status
	printed       string
	printedAt     time.Time
	advised       bool // see adviseStableSlots
	awaitsDrain   bool // a new task waits for the drain delay of an old one
}

func newRollout(s *stackfile.Service, seen *view) *rollout {
	r := &rollout{
		Service: s, before: seen.service(s.Spec.Name),
		ended: make(map[string]bool), runningSince: make(map[string]time.Time), isChecked: make(map[string]bool),
		isConfirmed: make(map[string]bool),
	}
	if r.before == nil {
		return r
	}
	tasks := seen.tasks[r.before.ID]
	for _, t := range tasks {
		r.ended[t.ID] = hasEnded(&t)
		if t.Status.State == swarm.TaskStateRunning {
			r.runningSince[t.ID], r.isConfirmed[t.ID] = time.Time{}, true
		}
	}
	isIdle := len(tasks) > 0 && !slices.ContainsFunc(tasks, func(t swarm.Task) bool { return t.DesiredState != swarm.TaskStateShutdown })
	r.hasGivenUp = isIdle && tasks[len(tasks)-1].Status.State != swarm.TaskStateComplete
	return r
}

func (r *rollout) name() string  { return r.Spec.Name }
func (r *rollout) image() string { return r.Spec.TaskTemplate.ContainerSpec.Image }

// keepsImage reports whether the service exists, and its file named the same image before.
func (r *rollout) keepsImage() bool {
	return r.before != nil && r.before.Spec.Labels[convert.LabelImage] == r.image()
}

func (r *rollout) isJob() bool {
	return r.Spec.Mode.ReplicatedJob != nil || r.Spec.Mode.GlobalJob != nil
}

// restartsAfterSuccess reports whether a task that ends with 0 gets a successor.
func (r *rollout) restartsAfterSuccess() bool {
	policy := cmp.Or(r.Spec.TaskTemplate.RestartPolicy, &swarm.RestartPolicy{})
	return cmp.Or(policy.Condition, swarm.RestartPolicyConditionAny) == swarm.RestartPolicyConditionAny && !r.isJob()
}

// hasHealthCheck reports whether the file has a health check. A task runs only after it has passed that.
func (r *rollout) hasHealthCheck() bool {
	h := r.Spec.TaskTemplate.ContainerSpec.Healthcheck
	return h != nil && !slices.Equal(h.Test, []string{"NONE"})
}

func hasFailed(t *swarm.Task) bool {
	return t.Status.State == swarm.TaskStateFailed || t.Status.State == swarm.TaskStateRejected
}

func hasEnded(t *swarm.Task) bool { return hasFailed(t) || t.Status.State == swarm.TaskStateComplete }

// observe updates the status. monitor is the default of Options.
func (r *rollout) observe(seen *view, monitor time.Duration, othersStart bool) {
	service := seen.service(r.name())
	if service == nil {
		r.status = status{phase: phaseFailed, text: "it has been removed"}
		return
	}
	r.status = r.judgeSlots(seen, r.slots(seen, service), r.monitor(monitor))
	r.awaitsDrain = slices.ContainsFunc(seen.tasks[r.id], func(t swarm.Task) bool { return t.Status.Err == model.SuccessorWaits })
	if r.awaitsDrain && r.status.phase == phaseStarting {
		r.status.text = strings.Replace(r.status.text, awaitsUpdate, model.SuccessorWaits, 1) // the other slots wait for that too
	}
	r.judgeUpdate(service.UpdateStatus)
	switch {
	case r.status.phase == phaseReady, r.status.phase == phaseStarting:
		r.troubledSince = time.Time{}
	case othersStart, r.troubledSince.IsZero():
		r.troubledSince = seen.at
	case seen.at.Sub(r.troubledSince) > patience:
		r.status.phase = phaseFailed
	}
}

func (r *rollout) monitor(byDefault time.Duration) time.Duration {
	if r.hasHealthCheck() {
		byDefault = 0
	}
	if c := r.Spec.UpdateConfig; c != nil {
		return cmp.Or(c.Monitor, byDefault)
	}
	return byDefault
}

// slots returns the service's tasks for each replica or node, oldest first.
func (r *rollout) slots(seen *view, service *swarm.Service) map[string][]swarm.Task {
	slots := make(map[string][]swarm.Task)
	isGlobal := r.Spec.Mode.Global != nil || r.Spec.Mode.GlobalJob != nil
	for _, t := range seen.tasks[r.id] {
		isEarlierRun := t.JobIteration != nil && service.JobStatus != nil && *t.JobIteration != service.JobStatus.JobIteration
		// As on a drained node, or in an update. A replacement shows whether there is one.
		isStopped := t.DesiredState == swarm.TaskStateShutdown && !hasEnded(&t)
		if isEarlierRun || isStopped || t.DesiredState == swarm.TaskStateRemove {
			continue
		}
		key := strconv.Itoa(t.Slot)
		if isGlobal {
			key = t.NodeID
		}
		slots[key] = append(slots[key], t)
	}
	// A node that has gone leaves the history of its slot.
	maps.DeleteFunc(slots, func(_ string, tasks []swarm.Task) bool {
		last := tasks[len(tasks)-1]
		return isGlobal && r.ended[last.ID] && last.Status.State != swarm.TaskStateComplete
	})
	return slots
}

// wanted returns the number of tasks that the service needs. For a global one that is known by its slots.
func (r *rollout) wanted(slots int, at time.Time) int {
	switch mode := r.Spec.Mode; {
	case mode.Replicated != nil:
		return int(*cmp.Or(mode.Replicated.Replicas, new(uint64(1))))
	case mode.ReplicatedJob != nil:
		return int(*cmp.Or(mode.ReplicatedJob.TotalCompletions, new(uint64(1))))
	case at.Sub(r.submitted) < placementTime:
		return max(slots, 1)
	}
	return slots
}

// judgeSlots returns the status of the slot that is worst off, and the conditions that all have reached.
func (r *rollout) judgeSlots(seen *view, slots map[string][]swarm.Task, monitor time.Duration) status {
	wanted := r.wanted(len(slots), seen.at)
	all := status{started: wanted == 0}
	var ready, healthy, completed int
	for _, key := range slices.Sorted(maps.Keys(slots)) {
		one := r.judgeSlot(seen, slots[key], monitor)
		all.started = all.started || one.started
		if one.hasEnded {
			all.hasEnded, all.task = true, cmp.Or(all.task, one.task)
		}
		healthy += count(one.healthy)
		completed += count(one.completed)
		ready += count(one.phase == phaseReady)
		if one.phase != phaseReady && one.phase >= all.phase {
			all.phase, all.text, all.task = one.phase, one.text, one.task
		}
	}
	all.healthy, all.completed = healthy >= wanted, completed >= wanted
	switch {
	case ready >= wanted && all.completed && wanted > 0:
		all.phase, all.text = phaseReady, "done"
	case ready >= wanted:
		all.phase, all.text = phaseReady, "ready"
	case wanted > 1:
		all.text = fmt.Sprintf("%d of %d tasks are ready; %s", ready, wanted, cmp.Or(all.text, "starting"))
	default:
		all.text = cmp.Or(all.text, "starting")
	}
	return all
}

func count(b bool) int {
	if b {
		return 1
	}
	return 0
}

// judgeSlot judges one replica by its last task, and by those that have ended during the deployment.
func (r *rollout) judgeSlot(seen *view, tasks []swarm.Task, monitor time.Duration) status {
	last := &tasks[len(tasks)-1]
	if !seen.upToDate[last.ID] {
		return status{text: awaitsUpdate}
	}
	s := r.judgeTask(seen, last, monitor)
	for i := range len(tasks) - 1 {
		earlier := &tasks[i]
		if !seen.upToDate[earlier.ID] || !hasEnded(earlier) || r.ended[earlier.ID] {
			continue
		}
		s.started = true
		s.completed = s.completed || earlier.Status.State == swarm.TaskStateComplete
		if s.phase == phaseStarting || s.phase == phaseTroubled {
			s.phase, s.text, s.task = phaseTroubled, "restarting after: "+endOf(earlier), earlier
		}
	}
	return s
}

func (r *rollout) judgeTask(seen *view, t *swarm.Task, monitor time.Duration) status {
	// The manager sets this when it decides on a restart, and creates the next task in the same transaction.
	isFinal := t.DesiredState == swarm.TaskStateShutdown
	switch state := t.Status.State; {
	case state == swarm.TaskStateComplete:
		s := status{text: endOf(t), task: t, started: true, completed: true}
		if isFinal || !r.restartsAfterSuccess() {
			s.phase, s.hasEnded = phaseReady, true
		}
		return s
	case hasFailed(t) && isFinal:
		return status{phase: phaseFailed, text: endOf(t), task: t, started: true}
	case hasFailed(t):
		return status{phase: phaseTroubled, text: endOf(t), task: t, started: true}
	case state == swarm.TaskStateRunning:
		return r.judgeRunning(seen, t, monitor)
	case t.Status.Err == model.SuccessorWaits:
		return status{text: t.Status.Err, task: t}
	case state == swarm.TaskStatePending && t.Status.Err != "" && t.DesiredState != swarm.TaskStateReady:
		return status{phase: phaseTroubled, text: t.Status.Err, started: true} // waiting would not help its dependents
	case state == swarm.TaskStateStarting && t.Status.Err != "": // its command has not run yet
		return status{text: t.Status.Err, task: t}
	case state == swarm.TaskStateStarting && r.isChecked[t.ID]:
		return status{text: "waiting for its health check", task: t, started: true}
	case state == swarm.TaskStateStarting && r.hasHealthCheck():
		// Its name answers once it is healthy, so dependents wait for the first check. They wait no longer, because
		// the check may need them.
		interval := cmp.Or(r.Spec.TaskTemplate.ContainerSpec.Healthcheck.Interval, defaultHealthInterval)
		return status{text: "waiting for its health check", task: t, started: seen.at.Sub(r.submitted) > interval+time.Second}
	}
	return status{text: cmp.Or(t.Status.Err, t.Status.Message), task: t}
}

// judgeRunning judges a task that runs, as far as the manager knows.
func (r *rollout) judgeRunning(seen *view, t *swarm.Task, monitor time.Duration) status {
	if _, ok := r.runningSince[t.ID]; !ok {
		r.runningSince[t.ID] = seen.at
	}
	age := seen.at.Sub(r.runningSince[t.ID])
	isStable := age >= monitor && !r.isJob()
	if lacksProcess(t) && age < endReportTime || isStable && r.hasDied(seen, t) {
		return status{text: "starting", task: t, started: true}
	}
	s := status{text: "running", task: t, started: true, healthy: true}
	if isStable {
		s.phase = phaseReady
	}
	return s
}

// lacksProcess reports whether a running task may have ended with 0 while it started. Its node then reports it as
// running first, but without a process.
func lacksProcess(t *swarm.Task) bool {
	return t.Status.ContainerStatus != nil && t.Status.ContainerStatus.PID == 0
}

// hasDied asks a task's node whether the task has failed, or has ended while it started. On a busy machine the manager
// hears of that much later. After one answer of no, the node is not asked again.
func (r *rollout) hasDied(seen *view, t *swarm.Task) bool {
	if r.isConfirmed[t.ID] {
		return false
	}
	state := seen.stateOf(t)
	isDead := state != nil && state.Status == container.StateExited && (state.ExitCode != 0 || lacksProcess(t))
	r.isConfirmed[t.ID] = !isDead
	return isDead
}

// endOf says how a task has ended.
func endOf(t *swarm.Task) string {
	if !hasFailed(t) {
		return "exit status 0"
	}
	return strings.TrimPrefix(t.Status.Err, "task: ")
}

// judgeUpdate applies the verdict of the manager, which monitors an update for longer than its tasks take to start.
func (r *rollout) judgeUpdate(u *swarm.UpdateStatus) {
	s := &r.status
	if u == nil || u.State == swarm.UpdateStateCompleted {
		return
	}
	isDone := s.phase == phaseReady && s.completed // the manager takes that for an early end
	switch {
	case u.State == swarm.UpdateStateUpdating:
		if s.phase == phaseReady && !isDone {
			s.phase, s.text = phaseStarting, "running"
		}
	case u.State != swarm.UpdateStatePaused:
		*s = status{phase: phaseFailed, text: "its update was rolled back", started: true}
	case !isDone:
		s.phase, s.text, s.started = phaseFailed, "its update is paused: "+s.text, true
	}
}
