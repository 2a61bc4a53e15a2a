package stack

import (
	"fmt"
	"testing"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/stackfile"
	"github.com/ovnd/ovnd/internal/model"
)

func task(slot int, state, desired swarm.TaskState, err string) swarm.Task {
	return swarm.Task{Slot: slot, DesiredState: desired, Status: swarm.TaskStatus{State: state, Err: err}}
}

// TestJudging shows a service the same tasks twice, some time apart. These verdicts take too long for whole nodes.
func TestJudging(t *testing.T) {
	const monitor, long = 5 * time.Second, patience + time.Second
	var (
		running    = task(1, swarm.TaskStateRunning, swarm.TaskStateRunning, "")
		starting   = task(1, swarm.TaskStateStarting, swarm.TaskStateRunning, "")
		delayed    = task(1, swarm.TaskStateReady, swarm.TaskStateReady, "")
		failed     = task(1, swarm.TaskStateFailed, swarm.TaskStateShutdown, "exit 3")
		ended      = task(1, swarm.TaskStateComplete, swarm.TaskStateShutdown, "")
		unassigned = task(1, swarm.TaskStatePending, swarm.TaskStateRunning, "no suitable node")
		needsPort  = task(1, swarm.TaskStatePending, swarm.TaskStateRunning, model.SuccessorWaits)
		gone       = running
	)
	gone.Status.ContainerStatus = &swarm.ContainerStatus{}
	for _, c := range []struct {
		name                   string
		tasks                  []swarm.Task
		after                  time.Duration
		hasCheck, othersStart  bool
		onNode                 container.ContainerState
		want                   phase
		wantStarted, isHealthy bool
	}{
		{name: "watched", tasks: []swarm.Task{running}, after: time.Second, want: phaseStarting, wantStarted: true, isHealthy: true},
		{name: "stable", tasks: []swarm.Task{running}, after: monitor, want: phaseReady, wantStarted: true, isHealthy: true},
		{name: "healthy", tasks: []swarm.Task{running}, hasCheck: true, want: phaseReady, wantStarted: true, isHealthy: true},
		{name: "before its first check", tasks: []swarm.Task{starting}, after: time.Second, hasCheck: true, want: phaseStarting},
		{name: "slow to be healthy", tasks: []swarm.Task{starting}, after: time.Hour, hasCheck: true, want: phaseStarting, wantStarted: true},
		{name: "restarted once", tasks: []swarm.Task{failed, running}, after: long, want: phaseReady, wantStarted: true, isHealthy: true},
		{name: "restarting", tasks: []swarm.Task{failed, delayed}, after: time.Second, want: phaseTroubled, wantStarted: true},
		{name: "keeps failing", tasks: []swarm.Task{failed, failed, delayed}, after: long, want: phaseFailed, wantStarted: true},
		{name: "keeps ending", tasks: []swarm.Task{ended, ended, delayed}, after: long, want: phaseFailed, wantStarted: true},
		{name: "may need another", tasks: []swarm.Task{failed, delayed}, after: long, othersStart: true, want: phaseTroubled, wantStarted: true},
		{name: "ended before it was healthy", tasks: []swarm.Task{ended}, hasCheck: true, want: phaseReady, wantStarted: true},
		{name: "about to be reported as ended", tasks: []swarm.Task{gone}, hasCheck: true, want: phaseStarting, wantStarted: true},
		{name: "exited, and not reported yet", tasks: []swarm.Task{running}, after: monitor, onNode: container.StateExited, want: phaseStarting, wantStarted: true},
		{name: "exited before its check, and reported late", tasks: []swarm.Task{gone}, after: long, hasCheck: true, onNode: container.StateExited, want: phaseStarting, wantStarted: true},
		{name: "given up", tasks: []swarm.Task{failed}, want: phaseFailed, wantStarted: true},
		{name: "after a drain delay", tasks: []swarm.Task{needsPort}, after: long, want: phaseStarting},
		{name: "no node", tasks: []swarm.Task{unassigned}, after: long, want: phaseFailed, wantStarted: true},
	} {
		spec := swarm.ServiceSpec{Mode: swarm.ServiceMode{Replicated: &swarm.ReplicatedService{}}, TaskTemplate: swarm.TaskSpec{ContainerSpec: &swarm.ContainerSpec{}}}
		if c.hasCheck {
			spec.TaskTemplate.ContainerSpec.Healthcheck = &container.HealthConfig{}
		}
		r := newRollout(&stackfile.Service{Spec: spec}, &view{})
		r.submitted = time.Now()
		seen := &view{at: r.submitted, services: []swarm.Service{{}}, tasks: map[string][]swarm.Task{"": c.tasks}, upToDate: make(map[string]bool)}
		seen.stateOf = func(*swarm.Task) *container.State { return &container.State{Status: c.onNode} }
		for i := range c.tasks {
			c.tasks[i].ID = fmt.Sprint(i)
			seen.upToDate[c.tasks[i].ID] = true
		}
		r.observe(seen, monitor, c.othersStart)
		seen.at = seen.at.Add(c.after)
		r.observe(seen, monitor, c.othersStart)
		if s := r.status; s.phase != c.want || s.started != c.wantStarted || s.healthy != c.isHealthy {
			t.Errorf("%s: %+v", c.name, s)
		}
	}
}
