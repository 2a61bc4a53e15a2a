package cluster

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/protobuf/ptypes"

	"github.com/ovnd/ovnd/internal/util/backoff"
)

const (
	// activityInterval is the least time between two reports about a task. Each is a write
	// to the managers' store.
	activityInterval = 2 * time.Second
	// activityTimeout limits a report, like SwarmKit's other calls to a manager.
	activityTimeout = 5 * time.Second
	// preparingMessage is SwarmKit's status message for a task that is being prepared.
	preparingMessage = "preparing"
)

type activityKey struct{}

// ReportActivity says what a task waits for, such as "downloading: 40 of 140 MB"; an empty
// text ends that. ctx is that of [TaskRunner.PrepareTask]; with others nothing happens. It does
// not block. The latest text becomes the task's status message within seconds.
func ReportActivity(ctx context.Context, text string) {
	if latest, ok := ctx.Value(activityKey{}).(*atomic.Pointer[string]); ok {
		latest.Store(&text)
	}
}

// reportActivities returns a context for ReportActivity, and sends its texts to the managers.
// stop waits for the last report: a manager keeps the status that arrives last, so a late one
// would replace the task's next state.
func (tc *taskController) reportActivities(ctx context.Context) (_ context.Context, stop func()) {
	var latest atomic.Pointer[string]
	latest.Store(new(""))
	status := swarmapi.TaskStatus{State: swarmapi.TaskStatePreparing, Message: preparingMessage, Timestamp: ptypes.MustTimestampProto(time.Now())}
	reporting, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			if !backoff.Sleep(reporting, activityInterval) {
				return
			}
			next := status
			next.Message = cmp.Or(*latest.Load(), preparingMessage)
			if next.Message != status.Message && tc.sendStatus(&next) == nil {
				status = next
			}
		}
	})
	return context.WithValue(ctx, activityKey{}, &latest), func() {
		cancel()
		wg.Wait()
	}
}

// reportStarting withdraws the reason why a task has waited in the state "starting". SwarmKit would show it until the
// task is healthy.
func (tc *taskController) reportStarting() error {
	status := &swarmapi.TaskStatus{State: swarmapi.TaskStateStarting, Message: "starting", Timestamp: ptypes.MustTimestampProto(time.Now())}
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
		sent <- errors.New("the node has no agent")
	}()
	select {
	case err := <-sent:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}
