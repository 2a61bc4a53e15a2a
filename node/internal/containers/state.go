package containers

import (
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/node/internal/workload"
)

// Docker's delays between two restarts. After a run of some length the delay starts again at
// the first.
const (
	firstRestartDelay = 100 * time.Millisecond
	lastRestartDelay  = time.Minute
	restartReset      = 10 * time.Second
)

// A state says whether a container has a task. Only the methods of this file change it.
//
//	stopped ─▶ starting ─────────────▶ running ─▶ stopped
//	                                      │ ▲
//	                                      ▼ │
//	                         restart planned ⇄ restarting
//
// A start that fails ends like a run, and a client's stop cancels a planned restart.
type state uint8

const (
	stateStopped        state = iota // it was created, or has exited
	stateStarting                    // a client waits for the result
	stateRunning                     // its task may be paused
	stateRestartPlanned              // the restart policy's delay runs
	stateRestarting                  // the restart policy starts it
)

// restarts reports whether the restart policy is at work.
func (s state) restarts() bool { return s == stateRestartPlanned || s == stateRestarting }

// A removal says how far a container's removal is. It may begin in any state, and then waits
// until the container has stopped.
type removal uint8

const (
	removalNone removal = iota
	removalBegun
	removalDone
)

// becomeWantedLocked records that a client wants the container to run. The client's start
// replaces those of the restart policy.
func (c *Container) becomeWantedLocked() {
	switch c.state {
	case stateRunning:
		return
	case stateRestartPlanned:
		c.enterLocked(stateStopped)
	case stateRestarting:
		c.state = stateStarting // the start goes on
	}
	c.rec.Stopped = false
	c.rec.RestartCount, c.attempts = 0, 0
}

// becomeUnwantedLocked records that a client wants the container to end, and cancels a planned
// restart.
func (c *Container) becomeUnwantedLocked() {
	c.rec.Stopped = true
	if c.state == stateRestartPlanned {
		c.enterLocked(stateStopped)
		c.finishRunLocked()
	}
	c.saveLocked()
}

// becomeStartingLocked reports false if the container runs, or a client has stopped it since
// the start was asked for.
func (c *Container) becomeStartingLocked() bool {
	switch {
	case c.rec.Stopped:
		return false
	case c.state == stateStopped:
		c.enterLocked(stateStarting)
	case c.state == stateRestartPlanned:
		c.enterLocked(stateRestarting)
	default:
		return false
	}
	c.starting = make(chan struct{})
	return true
}

// becomeRunningLocked records the task of a start, or of an earlier run of the node.
func (c *Container) becomeRunningLocked(t *workload.Task) {
	c.enterLocked(stateRunning)
	c.task = t
}

// becomeExitedLocked records the end of a run or of a failed start, and applies the restart
// policy. It reports whether the caller has to delete the container, because of --rm.
func (c *Container) becomeExitedLocked(exit model.ExitStatus) (remove bool) {
	byPolicy := c.state != stateStarting // a client learns of its failed start
	var ran time.Duration
	if c.state == stateRunning {
		c.rec.FinishedAt, ran = exit.FinishedAt, exit.FinishedAt.Sub(c.rec.StartedAt)
	}
	c.enterLocked(stateStopped)
	c.rec.Exit, c.rec.Ports, c.rec.Starting, c.rec.Stopping = exit, nil, false, nil
	stopping := c.store.stopping.Load()
	restart := byPolicy && !stopping && c.removal == removalNone && c.rec.wantsRestart()
	interrupted := byPolicy && stopping
	c.rec.Up = restart || interrupted // the next run of the node restarts it
	if restart {
		if ran >= restartReset {
			c.attempts = 0
		}
		c.attempts++
		c.rec.RestartCount++
		c.enterLocked(stateRestartPlanned)
		c.timer = time.AfterFunc(c.restartDelayLocked(), c.restart)
	}
	c.finishRunLocked()
	return !restart && c.rec.HostConfig.AutoRemove && c.restarts == 0 && c.beginRemovalLocked()
}

// becomeResumedLocked plans the start of a stopped container after a start of the node, if its
// restart policy demands that.
func (c *Container) becomeResumedLocked() bool {
	rec, p := &c.rec, c.rec.HostConfig.RestartPolicy
	always := p.IsAlways() && !rec.StartedAt.IsZero()
	failed := p.IsOnFailure() && rec.Exit.Code != 0
	resumes := p.IsUnlessStopped() || failed
	interrupted := rec.Up && !rec.Stopped && resumes
	wanted := always || interrupted
	if c.state != stateStopped || !wanted {
		return false
	}
	rec.Stopped = false
	c.enterLocked(stateRestartPlanned)
	return true
}

// enterLocked releases what belongs to the old state.
func (c *Container) enterLocked(next state) {
	if c.timer != nil {
		c.timer.Stop()
	}
	if c.starting != nil {
		close(c.starting)
	}
	c.state, c.task, c.timer, c.starting = next, nil, nil, nil
}

// finishRunLocked tells waiting clients how a run has ended.
func (c *Container) finishRunLocked() {
	c.run.exit = c.rec.Exit
	close(c.run.done)
	c.run = newRun()
}

// beginRemovalLocked reports false if another removal has begun.
func (c *Container) beginRemovalLocked() bool {
	if c.removal != removalNone {
		return false
	}
	c.removal = removalBegun
	return true
}

// wantsRestart reports whether the restart policy applies to a container that has ended.
func (rec *record) wantsRestart() bool {
	switch p := rec.HostConfig.RestartPolicy; {
	case rec.Stopped:
		return false
	case p.IsOnFailure():
		hasRetries := p.MaximumRetryCount == 0 || rec.RestartCount < p.MaximumRetryCount
		return rec.Exit.Code != 0 && hasRetries
	default:
		return p.IsAlways() || p.IsUnlessStopped()
	}
}

// restartDelayLocked returns the delay before the latest restart by the policy.
func (c *Container) restartDelayLocked() time.Duration {
	return backoff.Delay(firstRestartDelay, lastRestartDelay, c.attempts-1)
}
