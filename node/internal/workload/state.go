package workload

// A state is a step in the life of a task. Whether the init is connected is no part of it: after a restart of the
// node, a task is ready before its init has reconnected.
type state uint8

const (
	statePreparing   state = iota // it gets its image, ports and addresses; there is no init
	stateAdmitted                 // it has taken its slot, so its successors wait for it: see slots.go
	stateStarting                 // its init was started; its service sends it no traffic yet
	stateAbandoned                // it stops before it was ready
	stateRunning                  // it belongs to no service, and others find it by name
	stateReady                    // others find it by name, and its service sends it traffic
	stateDraining                 // it gets no new connections, and stops without a drain delay
	stateLeaving                  // it is still in its service, and will stop after a drain delay
	stateWithdrawing              // it has left its service; its delay begins when the other nodes have confirmed that
	stateDelaying                 // it serves for its drain delay, and then stops
	stateEnded                    // its processes have ended; its exit status is known
	stateRemoved
)

// An event makes a task change its state.
type event uint8

const (
	eventAdmit    event = iota // no predecessor uses its volumes
	eventLaunch                // the init of a service's task starts
	eventRun                   // the init of another task starts
	eventReady                 // it is healthy, or listens
	eventDelay                 // its stop begins with a drain delay
	eventWithdraw              // it leaves DNS and the load balancers
	eventConfirm               // the other nodes have confirmed that, or their time is up
	eventEnd
	eventRemove
)

// transitions has the state to which each event leads. A state ignores the events that its row lacks.
var transitions = [...]map[event]state{
	statePreparing:   {eventEnd: stateEnded, eventAdmit: stateAdmitted, eventLaunch: stateStarting, eventRun: stateRunning},
	stateAdmitted:    {eventEnd: stateEnded, eventLaunch: stateStarting},
	stateStarting:    {eventEnd: stateEnded, eventReady: stateReady, eventWithdraw: stateAbandoned},
	stateAbandoned:   {eventEnd: stateEnded},
	stateRunning:     {eventEnd: stateEnded},
	stateReady:       {eventEnd: stateEnded, eventWithdraw: stateDraining, eventDelay: stateLeaving},
	stateDraining:    {eventEnd: stateEnded, eventDelay: stateWithdrawing},
	stateLeaving:     {eventEnd: stateEnded, eventWithdraw: stateWithdrawing},
	stateWithdrawing: {eventEnd: stateEnded, eventConfirm: stateDelaying},
	stateDelaying:    {eventEnd: stateEnded},
	stateEnded:       {eventRemove: stateRemoved},
	stateRemoved:     {},
}

// transitionLocked applies an event, and reports whether the state has changed. No other function changes the state.
func (t *Task) transitionLocked(e event) bool {
	next, allowed := transitions[t.state][e]
	if !allowed {
		return false
	}
	t.state, t.wasAdmitted = next, t.wasAdmitted || next == stateAdmitted
	if next == stateEnded {
		close(t.ended) // waiters wake when the mutex is free: they all need it for the exit status
	}
	return true
}

// history returns the events that take a new task to the state of its record. rec is nil for ownerCommand.
func (rec *taskRecord) history() []event {
	switch {
	case rec != nil && rec.Exit != nil:
		return []event{eventEnd}
	case rec == nil, rec.Stored && rec.Ready:
		return []event{eventRun}
	case !rec.DrainDelay.Began.IsZero():
		return []event{eventLaunch, eventReady, eventDelay, eventWithdraw, eventConfirm}
	case rec.Ready && rec.Stopping:
		return []event{eventLaunch, eventReady, eventWithdraw}
	case rec.Ready:
		return []event{eventLaunch, eventReady}
	case rec.Stopping:
		return []event{eventLaunch, eventWithdraw}
	}
	return []event{eventLaunch}
}

// isNew reports whether the task has neither been launched nor ended.
func (s state) isNew() bool { return s <= stateAdmitted }

// live reports whether the task still has its addresses.
func (s state) live() bool { return s < stateEnded }

// wasReady reports whether a live task has become ready.
func (s state) wasReady() bool { return s >= stateRunning && s.live() }

// stopping reports whether a live task has left its service.
func (s state) stopping() bool {
	return s == stateAbandoned || s == stateDraining || s == stateWithdrawing || s == stateDelaying
}

// hasDelay reports whether the stop of a live task has begun with a drain delay.
func (s state) hasDelay() bool { return s >= stateLeaving && s.live() }
