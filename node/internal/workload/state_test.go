package workload

import "testing"

// TestTransitions tries each transition in each state. Those that the table lacks must change
// nothing.
func TestTransitions(t *testing.T) {
	for _, tt := range []struct {
		name   string
		owner  owner
		become func(*Task) bool
		want   map[state]state
	}{
		{"launch", ownerService, (*Task).becomeLaunchedLocked, map[state]state{statePreparing: stateStarting}},
		{"launch of a container", ownerContainer, (*Task).becomeLaunchedLocked, map[state]state{statePreparing: stateReady}},
		{"ready", ownerService, (*Task).becomeReadyLocked, map[state]state{stateStarting: stateReady}},
		{"stop", ownerService, (*Task).becomeStoppingLocked, map[state]state{stateStarting: stateAbandoned, stateReady: stateDraining}},
		{"remove", ownerService, (*Task).becomeRemovedLocked, map[state]state{stateEnded: stateRemoved}},
	} {
		for from := statePreparing; from <= stateRemoved; from++ {
			want, allowed := tt.want[from]
			if !allowed {
				want = from
			}
			task := &Task{owner: tt.owner, state: from}
			if changed := tt.become(task); changed != allowed || task.state != want {
				t.Errorf("%s in state %d: state %d, changed %t; want state %d", tt.name, from, task.state, changed, want)
			}
		}
	}
}
