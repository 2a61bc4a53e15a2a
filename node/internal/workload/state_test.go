package workload

import (
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/sandbox"
)

// taskIn returns a task of a service in a state.
func taskIn(r *Runner, s state) *Task {
	rec := serviceRecord()
	task := newTask(r, nil, rec.Spec, ownerService, &rec.Task.Task, rec.Created)
	task.state = s
	return task
}

// TestTransitions tries each event in each state, and checks the rules that the rest of the package relies on.
func TestTransitions(t *testing.T) {
	r := testRunner(t)
	reached := map[state]bool{statePreparing: true}
	for from := range state(len(transitions)) {
		if !reached[from] {
			t.Errorf("no event leads to state %d", from)
		}
		for e := range eventRemove + 1 {
			task := taskIn(r, from)
			changed := task.transitionLocked(e)
			to := task.state
			reached[to] = true
			inService := from.live() && !from.isNew() && from != stateRunning
			for rule, holds := range map[string]bool{
				"the result tells whether the state has changed": changed == (to != from),
				"no task goes back":                           to >= from,
				"each live task can end":                      e != eventEnd || changed == from.live(),
				"only its end wakes a task's waiters":         task.hasEnded() == (from.live() && !to.live()),
				"only an ended task is removed":               e != eventRemove || changed == (from == stateEnded),
				"a task is launched once":                     e != eventLaunch && e != eventRun || !changed || from.isNew(),
				"only a starting task becomes ready":          e != eventReady || changed == (from == stateStarting),
				"a task leaves its service once":              e != eventWithdraw || changed == (!from.stopping() && to.stopping()),
				"a task of a service can leave it":            e != eventWithdraw || !inService || to.stopping(),
				"a stopping task gets no traffic again":       !from.stopping() || to.stopping() || !to.live(),
				"a ready task keeps its names until it ends":  !from.wasReady() || to.wasReady() || !to.live(),
				"a delay neither ends nor begins the traffic": e != eventDelay || to.stopping() == from.stopping(),
			} {
				if !holds {
					t.Errorf("event %d leads from state %d to %d, but %s", e, from, to, rule)
				}
			}
		}
	}
}

// TestResume saves a task in each state that has a record, and restores it.
func TestResume(t *testing.T) {
	r := testRunner(t)
	for saved, want := range map[state]state{
		stateStarting: stateStarting, stateAbandoned: stateAbandoned, stateRunning: stateRunning, stateReady: stateReady,
		stateDraining: stateDraining, stateEnded: stateEnded,
		stateLeaving: stateDelaying, stateWithdrawing: stateDelaying, stateDelaying: stateDelaying, // see drainDelay.recorded
	} {
		task := taskIn(r, saved)
		if saved == stateRunning {
			task.owner = ownerContainer
		}
		if got := task.recordLocked().task(r, nil); got.state != want || got.hasEnded() == want.live() {
			t.Errorf("state %d resumes in %d, ended: %t; want %d", saved, got.state, got.hasEnded(), want)
		}
	}
}

// TestHistory checks that the table allows each event that a record replays, whatever its flags are.
func TestHistory(t *testing.T) {
	r := testRunner(t)
	for flags := range 1 << 5 {
		rec := &taskRecord{Stored: flags&1 != 0, Ready: flags&2 != 0, Stopping: flags&4 != 0}
		if flags&8 != 0 {
			rec.DrainDelay.Began = time.Now()
		}
		if flags&16 != 0 {
			rec.Exit = new(sandbox.ExitStatus)
		}
		task := taskIn(r, statePreparing)
		for _, e := range rec.history() {
			if !task.transitionLocked(e) {
				t.Errorf("flags %05b: state %d ignores event %d", flags, task.state, e)
			}
		}
	}
}
