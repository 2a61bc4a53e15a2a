package cluster

import (
	"cmp"
	"context"
	"slices"
	"sync"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"google.golang.org/grpc"

	"github.com/ovnd/ovnd/internal/model"
)

// This file tells the managers what SwarmKit's agent does not know about a task.

// watchServing tells the managers when a task that this controller has started serves: see [model.TaskServes]. stop
// waits for the report. A manager keeps the status that arrives last, so a late one would replace the task's end.
func (tc *taskController) watchServing(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	if tc.isFresh.Swap(false) {
		wg.Go(func() {
			if tc.runner.AwaitServing(ctx, tc.task.ID) && tc.mayGoOn() {
				tc.serves.Store(true)
				_ = tc.reportRunning(model.TaskServes) // without it a command waits for the whole monitor time
			}
		})
	}
	return func() {
		cancel()
		wg.Wait()
	}
}

// reportRunning changes the status message of a task that has reached the state "running".
func (tc *taskController) reportRunning(message string) error {
	container, _ := tc.ContainerStatus(tc.ctx) // these never fail
	ports, _ := tc.PortStatus(tc.ctx)
	return tc.sendStatus(&swarmapi.TaskStatus{
		State: swarmapi.TaskStateRunning, Message: message, Timestamp: tc.runningSince.Load(),
		RuntimeStatus: &swarmapi.TaskStatus_Container{Container: container}, PortStatus: ports,
	})
}

// interceptReports amends the agent's own reports. The agent repeats its last status after each cancelled call and in
// each new session, which would put a draining task back among the running ones.
func interceptReports(next grpc.UnaryClientInterceptor) grpc.UnaryClientInterceptor {
	return func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		report, ok := req.(*swarmapi.UpdateTaskStatusRequest)
		if c := active.Load(); ok && c != nil {
			return c.tasks.sendAmended(report, func(amended any) error { return next(ctx, method, amended, reply, cc, invoke, opts...) })
		}
		return next(ctx, method, req, reply, cc, invoke, opts...)
	}
}

// sendAmended sends a report, and sends it again if a running task's message has changed meanwhile. The controller's
// report of that change may have overtaken this one, and a manager keeps the status that arrives last.
func (s *taskSet) sendAmended(report *swarmapi.UpdateTaskStatusRequest, send func(amended any) error) error {
	isCurrent := func(sent, now *swarmapi.UpdateTaskStatusRequest_TaskStatusUpdate) bool {
		return sent.Status == nil || sent.Status.State != swarmapi.TaskStateRunning || sent.Status.Message == now.Status.Message
	}
	for {
		sent := s.amend(report)
		if err := send(sent); err != nil || slices.EqualFunc(sent.Updates, s.amend(report).Updates, isCurrent) {
			return err
		}
	}
}

// amend returns a copy of a report in which this node's tasks have the messages and states of their controllers.
func (s *taskSet) amend(report *swarmapi.UpdateTaskStatusRequest) *swarmapi.UpdateTaskStatusRequest {
	report = report.Copy()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, u := range report.Updates {
		switch tc := s.byID[u.TaskID]; {
		case u.Status == nil:
		case u.Status.State == swarmapi.TaskStateRunning:
			u.Status.Message = cmp.Or(tc.runningMessage(), s.drained[u.TaskID], u.Status.Message)
		case u.Status.State == swarmapi.TaskStateCompleted && tc != nil && tc.wasRemoved.Load():
			u.Status.State, u.Status.Message = swarmapi.TaskStateShutdown, "shutdown"
		}
	}
	return report
}

// runningMessage returns the status message of a running task, or "" for SwarmKit's. tc may be nil.
func (tc *taskController) runningMessage() string {
	switch {
	case tc == nil:
	case tc.draining.Load() != nil:
		return *tc.draining.Load()
	case tc.serves.Load():
		return model.TaskServes
	}
	return ""
}
