package cluster

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/model"
)

/* The drain delay

The runner keeps the time, because it follows the service's labels and outlives a restart of the node. This file decides
which stops wait, and tells the managers.

A reverse proxy lists the tasks whose desired state is "running". But no manager orders the stop of a task whose node
stops, and an agent cannot change a desired state. Nor may it report the task's end early: the managers would give its
address away. So the task stays in the state "running" with a message that says that it drains, and each manager's API
shows such a task with the desired state "shutdown": see showDraining. */

// mayDelay reports whether the task's stop can wait. The tasks of jobs serve nobody.
func (tc *taskController) mayDelay() bool { return tc.api.JobIteration == nil && !tc.displaced() }

// drainDelay returns the bounds of how long delayStop would wait now: see [TaskRunner.DrainDelay].
func (tc *taskController) drainDelay(nodeStops bool) (least, most time.Duration) {
	if tc.mayDelay() {
		return tc.runner.DrainDelay(tc.task.ID, nodeStops)
	}
	return 0, 0
}

// mayWait reports whether delayStop may wait.
func (tc *taskController) mayWait(nodeStops bool) bool {
	_, most := tc.drainDelay(nodeStops)
	return most > 0
}

// mustWait reports whether delayStop will wait.
func (tc *taskController) mustWait() bool {
	least, _ := tc.drainDelay(false)
	return least > 0
}

// delayStop returns when the task's drain delay is over.
func (tc *taskController) delayStop(ctx context.Context) error {
	if tc.mayDelay() {
		return tc.runner.DelayStop(ctx, tc.task.ID, tc.reportDraining)
	}
	return nil
}

// reportDraining tells the managers that the task's delay begins. If none answers, the agent's next session does.
func (tc *taskController) reportDraining(delay time.Duration) {
	message := model.DrainDelayMessage(delay)
	tc.draining.Store(&message)
	if tc.runningSince.Load() == nil || tc.e.c.isDeleted(tc.task.ID) {
		return // the managers do not count it as running
	}
	if err := tc.reportRunning(message); err != nil {
		tc.e.c.log.Info("cannot tell the managers that a task is draining", "task", tc.task.Name, "error", err)
	}
}

// DrainDelay returns how long [Cluster.DrainTasks] would wait at least. Cached DNS answers can extend that to
// directory.AnswerLife.
func (c *Cluster) DrainDelay() (longest time.Duration) {
	for _, tc := range c.tasks.all() {
		least, _ := tc.drainDelay(true)
		longest = max(longest, least)
	}
	return longest
}

// DrainTasks takes the tasks that may have a drain delay out of their services, and returns when their delays are
// over or ctx ends. No further task starts, so [Cluster.EndTasks] has to follow. The other tasks keep running until
// then, because the draining ones may need them, and a reverse proxy may be among them.
func (c *Cluster) DrainTasks(ctx context.Context) {
	if !slices.ContainsFunc(c.tasks.all(), func(tc *taskController) bool { return tc.mayWait(true) }) {
		return // a stop without a delay keeps its order: the managers' handover comes first
	}
	var leaving []*taskController
	var draining []string
	for _, tc := range c.tasks.end() {
		isStarting, mayWait := tc.runningSince.Load() == nil, tc.mayWait(true)
		if isStarting {
			tc.cancel()
		}
		if isStarting || mayWait {
			leaving = append(leaving, tc)
		}
		if mayWait {
			draining = append(draining, tc.task.ID)
		}
	}
	// If the node is killed meanwhile, its next run completes the stop of these tasks: see markIfStopped.
	statedir.SaveStoppedTasks(c.cfg.StateDir, draining)
	var wg sync.WaitGroup
	for _, tc := range leaving {
		wg.Go(func() { _ = tc.delayStop(ctx) }) // it fails only when ctx ends
	}
	wg.Wait()
}
