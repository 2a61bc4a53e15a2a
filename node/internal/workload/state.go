package workload

import "github.com/ovnd/ovnd/internal/sandbox"

// A state is a step in the life of a task. Only the methods of this file change it.
//
//	preparing ─▶ starting ─▶ ready ─▶ draining
//	    │           └─▶ abandoned
//	    └───────────────▶ ready        (without a service)
//
//	each of these ─▶ ended ─▶ removed
//
// Whether the init is connected is no part of it: after a restart of the node, a task is
// ready before its init has reconnected.
type state uint8

const (
	statePreparing state = iota // it gets its image, ports and addresses; there is no init
	stateStarting               // its init was started; its service sends it no traffic yet
	stateReady                  // others find it by name, and its service sends it traffic
	stateDraining               // it was ready, and gets no new connections
	stateAbandoned              // it stops before it was ready
	stateEnded                  // its processes have ended; its exit status is known
	stateRemoved
)

// live reports whether the task still has its addresses.
func (s state) live() bool { return s < stateEnded }

// wasReady reports whether a live task has become ready.
func (s state) wasReady() bool { return s == stateReady || s == stateDraining }

// stopping reports whether a live task has left its service.
func (s state) stopping() bool { return s == stateDraining || s == stateAbandoned }

// becomeLaunchedLocked records that the init starts. It reports false if that has happened
// before, or the task has ended.
func (t *Task) becomeLaunchedLocked() bool {
	if t.state != statePreparing {
		return false
	}
	t.state = stateReady
	if t.owner == ownerService {
		t.state = stateStarting
	}
	return true
}

// becomeReadyLocked reports false unless the task was starting.
func (t *Task) becomeReadyLocked() bool {
	if t.state != stateStarting {
		return false
	}
	t.state = stateReady
	return true
}

// becomeStoppingLocked takes the task out of its service. It reports false if it was in none.
func (t *Task) becomeStoppingLocked() bool {
	switch {
	case t.state == stateStarting:
		t.state = stateAbandoned
	case t.state == stateReady && t.owner == ownerService:
		t.state = stateDraining
	default:
		return false
	}
	return true
}

// becomeEndedLocked records how a live task has ended. Waiters wake when the mutex is free:
// they all need it for the exit status.
func (t *Task) becomeEndedLocked(exit sandbox.ExitStatus) {
	t.state, t.exit, t.command = stateEnded, exit, nil
	close(t.ended)
}

// becomeRemovedLocked reports false unless the task had ended.
func (t *Task) becomeRemovedLocked() bool {
	if t.state != stateEnded {
		return false
	}
	t.state = stateRemoved
	return true
}

// becomeRestoredLocked gives a new task the state of its record. rec is nil for ownerCommand.
func (t *Task) becomeRestoredLocked(rec *taskRecord) {
	t.restored = true
	switch {
	case rec == nil:
		t.state = stateReady
	case rec.Exit != nil:
		t.becomeEndedLocked(*rec.Exit)
	case rec.Stopping && rec.Ready, !rec.DrainDelay.Began.IsZero():
		t.state = stateDraining
	case rec.Stopping:
		t.state = stateAbandoned
	case rec.Ready:
		t.state = stateReady
	default:
		t.state = stateStarting
	}
}
