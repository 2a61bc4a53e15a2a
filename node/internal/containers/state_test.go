package containers

import (
	"testing"
	"time"

	"github.com/moby/moby/api/types/container"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/wakeup"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

// idleContainer returns a container in a state, with a restart policy. It cannot start.
func idleContainer(t *testing.T, in state, policy container.RestartPolicyMode) *Container {
	s := &Store{cfg: Config{Dir: t.TempDir(), Overlay: new(overlay.Overlay)}, byID: map[string]*Container{}, byName: map[string]*Container{}}
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.addLocked(record{ID: "c", Config: &container.Config{}, HostConfig: &container.HostConfig{RestartPolicy: container.RestartPolicy{Name: policy}}})
	c.mu.Lock() // keeps a planned restart from happening
	c.state = in
	t.Cleanup(func() {
		c.enterLocked(stateStopped)
		c.mu.Unlock()
	})
	return c
}

func TestRestartPolicies(t *testing.T) {
	always, onFailure := container.RestartPolicyAlways, container.RestartPolicyOnFailure
	for _, tt := range []struct {
		name   string
		from   state
		policy container.RestartPolicyMode
		code   int
		before func(*Container)
		want   state
		up     bool // the next run of the node starts it
	}{
		{"no policy", stateRunning, container.RestartPolicyDisabled, 1, nil, stateStopped, false},
		{"always", stateRunning, always, 0, nil, stateRestartPlanned, true},
		{"success", stateRunning, onFailure, 0, nil, stateStopped, false},
		{"failure", stateRunning, onFailure, 1, nil, stateRestartPlanned, true},
		{"a client's start fails", stateStarting, always, 128, nil, stateStopped, false},
		{"a restart fails", stateRestarting, always, 128, nil, stateRestartPlanned, true},
		{"a client takes a restart over", stateRestarting, always, 128, (*Container).becomeWantedLocked, stateStopped, false},
		{"stopped by a client", stateRunning, always, 143, (*Container).becomeUnwantedLocked, stateStopped, false},
		{"being removed", stateRunning, always, 137, func(c *Container) { c.beginRemovalLocked() }, stateStopped, false},
		{"the node stops", stateRunning, always, 143, func(c *Container) { c.store.stopping.Store(true) }, stateStopped, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := idleContainer(t, tt.from, tt.policy)
			if tt.before != nil {
				tt.before(c)
			}
			run := c.run
			c.becomeExitedLocked(model.ExitStatus{Code: tt.code})
			if c.state != tt.want || c.rec.Up != tt.up {
				t.Errorf("state %d, up %t; want %d, %t", c.state, c.rec.Up, tt.want, tt.up)
			}
			if !wakeup.Closed(run.done) || run.exit.Code != tt.code {
				t.Errorf("waiting clients got %+v", run.exit)
			}
		})
	}
}

// The delay doubles up to a minute, and starts again after a long run.
func TestRestartDelays(t *testing.T) {
	c := idleContainer(t, stateStopped, container.RestartPolicyAlways)
	delayAfter := func(ran time.Duration) time.Duration {
		c.becomeRunningLocked(nil)
		c.becomeExitedLocked(model.ExitStatus{FinishedAt: c.rec.StartedAt.Add(ran)})
		return c.restartDelayLocked()
	}
	for _, ms := range []time.Duration{100, 200, 400, 800, 1600, 3200, 6400, 12800, 25600, 51200, 60000, 60000} {
		if got := delayAfter(time.Second); got != ms*time.Millisecond {
			t.Fatalf("delay %v, want %v", got, ms*time.Millisecond)
		}
	}
	if got := delayAfter(10 * time.Second); got != 100*time.Millisecond {
		t.Errorf("delay %v after a long run", got)
	}
}

// A stop cancels a planned restart, also if its timer has just fired.
func TestStopCancelsRestart(t *testing.T) {
	c := idleContainer(t, stateRunning, container.RestartPolicyAlways)
	c.becomeExitedLocked(model.ExitStatus{Code: 1})
	run := c.run
	c.becomeUnwantedLocked()
	if c.becomeStartingLocked() || c.state != stateStopped || !wakeup.Closed(run.done) {
		t.Errorf("state %d", c.state)
	}
}

// Which containers start with the node.
func TestResumed(t *testing.T) {
	for _, tt := range []struct {
		policy           container.RestartPolicyMode
		ran, up, stopped bool
		code             int
		want             bool
	}{
		{container.RestartPolicyAlways, false, false, false, 0, false},
		{container.RestartPolicyAlways, true, false, true, 0, true},
		{container.RestartPolicyUnlessStopped, true, true, false, 0, true},
		{container.RestartPolicyUnlessStopped, true, true, true, 0, false},
		{container.RestartPolicyOnFailure, true, true, false, 143, true},
		{container.RestartPolicyOnFailure, true, true, false, 0, false},
		{container.RestartPolicyDisabled, true, true, false, 143, false},
	} {
		c := idleContainer(t, stateStopped, tt.policy)
		if c.rec.Up, c.rec.Stopped, c.rec.Exit.Code = tt.up, tt.stopped, tt.code; tt.ran {
			c.rec.StartedAt = time.Now()
		}
		if got := c.becomeResumedLocked(); got != tt.want || got && !c.becomeStartingLocked() {
			t.Errorf("%+v: resumed %t", tt, got)
		}
	}
}
