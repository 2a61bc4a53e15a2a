package cluster

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/protobuf/ptypes"

	"github.com/ovnd/ovnd/internal/backoff"
)

const (
	// activityInterval is the least time between two reports about a task. Each is a write
	// to the managers' store.
	activityInterval = 2 * time.Second
	// activityTimeout limits a report, like SwarmKit's other calls to a manager.
	activityTimeout = 5 * time.Second
)

type activityKey struct{}

// ReportActivity says what a task waits for, such as "downloading: 40 of 140 MB"; an empty
// text ends that. ctx is that of [TaskRunner.PrepareTask] or StartTask; with others nothing happens. It does
// not block. The latest text becomes the task's status message within seconds.
func ReportActivity(ctx context.Context, text string) {
	if latest, ok := ctx.Value(activityKey{}).(*atomic.Pointer[string]); ok {
		latest.Store(&text)
	}
}

// reportActivities returns a context for ReportActivity, and sends its texts to the managers.
// stop waits for the last report: a manager keeps the status that arrives last, so a late one
// would replace the task's next state. It returns the latest text.
func (tc *taskController) reportActivities(ctx context.Context, state swarmapi.TaskState) (_ context.Context, stop func() string) {
	var latest atomic.Pointer[string]
	latest.Store(new(""))
	since, reported := time.Now(), ""
	reporting, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			if !backoff.Sleep(reporting, activityInterval) {
				return
			}
			if text := *latest.Load(); text != reported && tc.report(state, since, text) == nil {
				reported = text
			}
		}
	})
	return context.WithValue(ctx, activityKey{}, &latest), func() string {
		cancel()
		wg.Wait()
		return *latest.Load()
	}
}

// reportStarting withdraws the reason why a task has waited in the state "starting". SwarmKit would show it until the
// task is healthy.
func (tc *taskController) reportStarting() error {
	return tc.report(swarmapi.TaskStateStarting, time.Now(), "")
}

// report sends a status message. An empty one stands for SwarmKit's, which is the name of the state.
func (tc *taskController) report(state swarmapi.TaskState, since time.Time, message string) error {
	status := &swarmapi.TaskStatus{State: state, Message: cmp.Or(message, strings.ToLower(state.String())), Timestamp: ptypes.MustTimestampProto(since)}
	if state != swarmapi.TaskStateStarting {
		return tc.sendStatus(status)
	}
	if container, _ := tc.ContainerStatus(tc.ctx); container != nil { // it never fails
		status.RuntimeStatus = &swarmapi.TaskStatus_Container{Container: container}
	}
	return tc.sendStatus(status)
}

// sendStatus reports the task's status to a manager. Only the timeout cancels it, because the
// agent ends its session after a cancelled report.
func (tc *taskController) sendStatus(status *swarmapi.TaskStatus) error {
	ctx, cancel := context.WithTimeout(context.Background(), activityTimeout)
	defer cancel()
	sent := make(chan error, 1)
	go func() { // Agent blocks while a stopping node waits for its tasks
		r, _ := tc.e.c.current()
		if node := r.snapshot().node; node != nil {
			if agent := node.Agent(); agent != nil && ctx.Err() == nil {
				sent <- agent.UpdateTaskStatus(ctx, tc.task.ID, status)
				return
			}
		}
		sent <- errors.New("the node's swarm agent is not running")
	}()
	select {
	case err := <-sent:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}
