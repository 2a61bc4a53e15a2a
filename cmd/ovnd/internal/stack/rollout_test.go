package stack

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/stackfile"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/wait/backoff"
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
		exit0      = container.State{Status: container.StateExited}
		exit3      = container.State{Status: container.StateExited, ExitCode: 3}
	)
	gone.Status.ContainerStatus = &swarm.ContainerStatus{}
	for _, c := range []struct {
		name                   string
		tasks                  []swarm.Task
		after                  time.Duration
		hasCheck, othersStart  bool
		onNode                 container.State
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
		{name: "failed, and not reported yet", tasks: []swarm.Task{running}, after: monitor, onNode: exit3, want: phaseStarting, wantStarted: true},
		{name: "just ended with 0", tasks: []swarm.Task{running}, after: monitor, onNode: exit0, want: phaseReady, wantStarted: true, isHealthy: true},
		{name: "exited before its check, and reported late", tasks: []swarm.Task{gone}, after: long, hasCheck: true, onNode: exit0, want: phaseStarting, wantStarted: true},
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
		seen.stateOf = func(*swarm.Task) *container.State { return &c.onNode }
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

func TestSilentNodeDelaysALookOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &deployment{StateOf: func(ctx context.Context, _ *swarm.Task) *container.State {
			backoff.Sleep(ctx, failureTimeout)
			return nil
		}}
		began, stateOf := time.Now(), d.askNodes(t.Context())
		for range 10 {
			stateOf(new(swarm.Task))
		}
		if took := time.Since(began); took > time.Second {
			t.Errorf("the questions about ten tasks took %v", took)
		}
	})
}
