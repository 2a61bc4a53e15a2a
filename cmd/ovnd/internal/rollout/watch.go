package rollout

import (
	"cmp"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/model"
)

// A Phase says how far a service is.
type Phase int

// The phases. Ready and Failed end a wait.
const (
	Starting Phase = iota
	Troubled       // tasks have failed or find no node, but the swarm keeps trying
	Ready          // all tasks run, or have ended with 0
	Failed
)

// Conditions are those of depends_on.
type Conditions struct{ Started, Healthy, Completed bool }

// A Status is the judgement of a service.
type Status struct {
	Phase Phase
	Conditions
	Text    string      // for the user
	Task    *swarm.Task // whose log explains Text; may be nil
	Warning string      // about a service that is ready

	// HasEnded says that a task has ended with 0 for good, so the service will not be healthy.
	HasEnded bool
	// KeepsTrying says that the swarm still runs or starts tasks.
	KeepsTrying bool
	// AwaitsDrain says that a new task waits for the drain delay of an old one.
	AwaitsDrain bool

	IsJob, IsGlobal, IsRollingBack bool
	// Up of the Wanted tasks run or have ended with 0. For a job only the latter count.
	Up, Wanted int
	// Verifying is the time that the tasks still have to last, once all are up.
	Verifying time.Duration
	Slots     []Slot
	// Failures are the tasks that have failed since the previous view.
	Failures []*swarm.Task
}

// Options configure a [Watch].
type Options struct {
	// Monitor is how long a task has to run before it is ready, unless its service has its own time, or the task has
	// proved itself: see monitor.go.
	Monitor time.Duration
	// MonitorAll makes the command last for the monitor time unless all tasks have proved themselves, as suits Docker's
	// service commands. A health check in the spec is then not enough.
	MonitorAll bool
	// IsRollback says that the command itself asks for a rollback.
	IsRollback bool
	// AsksForChecks counts a task as started while its node says that it runs and waits for its health check.
	AsksForChecks bool
}

// Peers says what the other services of a deployment mean for a service.
type Peers struct {
	// AreStarting says that another service is starting. A service that fails may only lack that one.
	AreStarting bool
	// NeedHealthy says that another service waits until this one is healthy. Then an end with 0 is no success.
	NeedHealthy bool
}

// A Watch follows one service through one change.
type Watch struct {
	Options

	began   time.Time
	first   *swarm.Service // in the first view
	version *swarm.Version // of the service in the previous view

	isOld        map[string]bool      // by task ID: it had ended before the change
	isRecorded   map[string]bool      // by task ID: a history has its end
	wasUpToDate  map[string]bool      // by task ID, in any view
	firstSeen    map[string]time.Time // by task ID
	runningSince map[string]time.Time // by task ID: the first view in which it ran
	ranBefore    map[string]time.Time // by task ID: since when it ran before the change, by the manager's clock
	isChecked    map[string]bool      // by task ID; see AsksForChecks
	isConfirmed  map[string]bool      // by task ID; see hasDied
	blockers     map[string][]string  // by task ID; see awaitsRoom
	histories    map[slotKey]*history

	trigger      *swarm.Task // whose end has made the manager pause or roll back the update
	isRolledBack bool        // against the command's will
	stall        stall
}

// A history has the ends of a slot's tasks during the change. The manager may have deleted those tasks.
type history struct {
	last                    *swarm.Task // nil if none has ended
	failures                int
	firstFailed, lastFailed time.Time
}

// NewWatch returns a Watch for a service that is about to be created or changed. before has the service's tasks.
func NewWatch(before []swarm.Task, o Options) *Watch {
	w := &Watch{
		Options: o, isOld: make(map[string]bool), isRecorded: make(map[string]bool), runningSince: make(map[string]time.Time),
		isChecked: make(map[string]bool), isConfirmed: make(map[string]bool), firstSeen: make(map[string]time.Time),
		ranBefore: make(map[string]time.Time), wasUpToDate: make(map[string]bool),
		blockers: make(map[string][]string), histories: make(map[slotKey]*history),
	}
	for _, t := range before {
		w.isOld[t.ID] = HasEnded(&t)
		if t.Status.State == swarm.TaskStateRunning {
			w.ranBefore[t.ID] = t.UpdatedAt
		}
	}
	return w
}

// Observe judges the service of an ID by a view that was read after the change.
func (w *Watch) Observe(seen *View, id string, peers Peers) Status {
	service := seen.Service(id)
	if service == nil {
		return Status{Phase: Failed, Text: "it has been removed"}
	}
	if w.first == nil {
		w.first, w.began = service, seen.At
	}
	// A view takes several requests. Its tasks match its service only if the service was the same before them.
	isConsistent := w.version != nil && *w.version == service.Version
	w.version = &service.Version

	j := judge{Watch: w, seen: seen, service: service, spec: (*spec)(&service.Spec), peers: peers}
	j.recordUpdate()
	if j.isSuperseded() {
		return Status{Phase: Failed, Text: "another command has changed its tasks meanwhile"}
	}
	slots := j.slots()
	failures := j.record(slots)
	s := j.judgeService(slots)
	s.Failures, s.IsJob, s.IsGlobal, s.IsRollingBack = failures, j.spec.isJob(), j.spec.isGlobal(), j.isRollingBack()
	for _, t := range seen.Tasks[id] {
		s.KeepsTrying = s.KeepsTrying || !isRetired(&t) && (!HasEnded(&t) || isDelayed(&t))
		s.AwaitsDrain = s.AwaitsDrain || t.Status.Err == model.SuccessorWaits
	}
	if !isConsistent {
		s.Conditions, s.HasEnded = Conditions{}, false
		if s.Phase == Ready || s.Phase == Failed {
			s.Phase, s.Text = Starting, "starting"
		}
	}
	return s
}

// A judge has the facts for one judgement.
type judge struct {
	*Watch
	seen    *View
	service *swarm.Service
	spec    *spec
	peers   Peers
}

// waited returns the time since the first view.
func (j judge) waited() time.Duration { return j.seen.At.Sub(j.began) }

// updateState returns "" if the manager has not begun an update.
func (j judge) updateState() swarm.UpdateState {
	if j.service.UpdateStatus == nil || j.spec.isJob() {
		return ""
	}
	return j.service.UpdateStatus.State
}

func (j judge) isRollingBack() bool {
	rollbacks := []swarm.UpdateState{swarm.UpdateStateRollbackStarted, swarm.UpdateStateRollbackPaused, swarm.UpdateStateRollbackCompleted}
	return slices.Contains(rollbacks, j.updateState())
}

// isSuperseded reports whether another command has replaced the tasks that this command has asked for. A change that
// keeps the tasks, such as a label or the number of replicas, only moves the goal.
func (j judge) isSuperseded() bool {
	if j.isRolledBack {
		return !j.isRollingBack()
	}
	if a, b := j.first.JobStatus, j.service.JobStatus; a != nil && b != nil {
		return a.JobIteration != b.JobIteration
	}
	// Neither sign is enough. A new constraint may keep the tasks, and a task that is being deleted looks outdated.
	isOutdated := func(t swarm.Task) bool { return j.wasUpToDate[t.ID] && !j.isUpToDate(&t) }
	return slices.ContainsFunc(j.seen.Tasks[j.service.ID], isOutdated) && !reflect.DeepEqual(j.first.Spec.TaskTemplate, j.service.Spec.TaskTemplate)
}

// recordUpdate notes an unwanted rollback, and the task that the manager blames.
func (j judge) recordUpdate() {
	if j.isRollingBack() && !j.IsRollback && !j.isRolledBack {
		j.isRolledBack = true
		clear(j.histories) // they are about the other spec
	}
	if j.trigger != nil || j.updateState() == "" {
		return
	}
	for _, t := range j.seen.Tasks[j.service.ID] {
		// A quick rollback replaces the message before a view has it. The withdrawn spec's ended task remains.
		isWithdrawn := j.isRolledBack && j.trigger == nil && !j.isOld[t.ID] && !j.isUpToDate(&t)
		if HasEnded(&t) && (isWithdrawn || strings.HasSuffix(j.service.UpdateStatus.Message, " "+t.ID)) {
			j.trigger = &t
		}
	}
}

// record adds a view to the slots' histories, and returns the tasks that have failed since the previous view.
func (j judge) record(slots []slot) (failures []*swarm.Task) {
	for _, s := range slots {
		if j.peers.AreStarting {
			s.firstFailed = j.seen.At
		}
		for _, t := range s.tasks {
			j.recordTask(t)
			if j.recordEnd(s.history, t) && hasFailed(t) {
				failures = append(failures, t)
			}
		}
	}
	return failures
}

func (j judge) recordTask(t *swarm.Task) {
	j.wasUpToDate[t.ID] = j.wasUpToDate[t.ID] || j.isUpToDate(t)
	j.firstSeen[t.ID] = cmp.Or(j.firstSeen[t.ID], j.seen.At)
	if _, ok := j.runningSince[t.ID]; !ok && t.Status.State == swarm.TaskStateRunning {
		j.runningSince[t.ID] = j.seen.At
	}
	if j.AsksForChecks && t.Status.State == swarm.TaskStateStarting && !j.isChecked[t.ID] {
		state := j.seen.stateOf(t)
		j.isChecked[t.ID] = state != nil && state.Running && state.Health != nil
	}
}

// recordEnd reports whether a task has ended since the previous view.
func (j judge) recordEnd(h *history, t *swarm.Task) bool {
	if !HasEnded(t) || !j.isUpToDate(t) || j.isOld[t.ID] || j.isRecorded[t.ID] {
		return false
	}
	j.isRecorded[t.ID], h.last = true, t
	if !j.hasSucceeded(t) {
		h.failures++
		h.firstFailed, h.lastFailed = cmp.Or(h.firstFailed, j.seen.At), j.seen.At
	}
	return true
}

// hasDied asks a task's node whether the task has failed, or has ended while it started. On a busy machine the manager
// hears of that much later. After one answer of no, the node is not asked again.
func (j judge) hasDied(t *swarm.Task) bool {
	if j.isConfirmed[t.ID] {
		return false
	}
	state := j.seen.stateOf(t)
	isDead := state != nil && state.Status == container.StateExited && (state.ExitCode != 0 || lacksProcess(t))
	j.isConfirmed[t.ID] = !isDead
	return isDead
}
