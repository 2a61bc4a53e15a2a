package cluster

import (
	"context"
	"errors"
	"time"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// A TaskRunner runs the tasks of services on this node; package node implements it. For
// one task, calls of PrepareTask, StartTask, WaitTask, ShutdownTask, TerminateTask and
// RemoveTask come one at a time; the other methods may be called at any time.
// When the swarm no longer wants the result of a call, it cancels ctx: the method then
// returns the context's error soon, and may be called again.
//
// A new task gets PrepareTask, StartTask and WaitTask, in this order. A task that ran
// before the node restarted gets PrepareTask, with Task.Restored set, and WaitTask. If
// it was starting and the runner does not have it, it begins again as a new task. An
// error of StartTask, WaitTask or ShutdownTask fails the task, and TerminateTask
// follows. If PrepareTask or StartTask returns an error that says that the task has to wait, for
// resources or for its predecessor, the calls begin again with PrepareTask.
type TaskRunner interface {
	// PrepareTask makes a task ready to start: it finds the program and reserves
	// addresses and ports. The callee owns t. It does nothing for a task that the
	// runner already has. An error rejects the task with this text, and the
	// orchestrator tries another one.
	//
	// With Task.Restored it takes over a task from before the restart, and may wait
	// some seconds for its sandbox to reconnect. An error then reports that the task
	// has ended.
	PrepareTask(ctx context.Context, t *model.Task) error
	// StartTask starts the task. It returns when the process runs and, if there is a
	// health check, is healthy. An error fails the task: [model.Exit.Err] if the process
	// has ended, [ErrUnhealthy] if it never became healthy. An unhealthy task is then
	// shut down.
	StartTask(ctx context.Context, id string) error
	// WaitTask waits until a started task has ended and returns its exit status. It
	// returns [ErrUnhealthy] when the health check has failed for good: the task is
	// then shut down. Any other error fails the task, also the one for an unknown task.
	WaitTask(ctx context.Context, id string) (model.Exit, error)
	// ShutdownTask stops the task gracefully: no new connections, the stop signal, and
	// a kill after StopGrace. It returns when all its processes have ended, and at once
	// for a task that is unknown or does not run. The logs remain.
	ShutdownTask(ctx context.Context, id string) error
	// TerminateTask kills the task and returns when all its processes have ended.
	TerminateTask(ctx context.Context, id string) error
	// RemoveTask removes a stopped task with its addresses and logs. It does nothing
	// for an unknown task.
	RemoveTask(ctx context.Context, id string) error

	// AwaitServing reports whether a task that StartTask has started comes to deserve the message [model.TaskServes].
	// It returns within seconds, and at once when ctx ends.
	AwaitServing(ctx context.Context, id string) bool
	// TaskStatus returns the state that `inspect` shows, and false for an unknown task.
	TaskStatus(id string) (TaskStatus, bool)
	// TaskLogs calls each for every line of the task's output, from the oldest on. It
	// returns at the end of the log or, with Follow, when the task has ended or ctx
	// ends. It stops and returns the error if each returns one. A log that is still
	// empty is not an error.
	TaskLogs(ctx context.Context, id string, o model.LogOptions, each func(model.LogLine) error) error
	// DrainDelay returns the bounds of how long DelayStop would wait for a task now. They differ until the task has left
	// its service, because only then do the other nodes say whether their clients have cached its address. nodeStops
	// means that the node's other tasks stop too.
	DrainDelay(id string, nodeStops bool) (least, most time.Duration)
	// DelayStop takes a task that may have a drain delay out of its service, calls report if it has one, and returns when
	// the delay is over.
	DelayStop(ctx context.Context, id string, report func(delay time.Duration)) error
}

// ErrUnhealthy is returned by a TaskRunner for a task whose health check has failed for
// good. The text is the one that `service ps` shows with Docker.
var ErrUnhealthy = errors.New("unhealthy container")

// A TaskStatus is a runner's information about a task.
type TaskStatus struct {
	ContainerID string // 64 hexadecimal digits, as Docker's
	PID         int    // of its process on the host; 0: none runs
	ExitCode    int    // once it has ended
	// Ports are the task's open host-mode ports, with the chosen port in place of a
	// Published of 0.
	Ports []directory.Port
}
