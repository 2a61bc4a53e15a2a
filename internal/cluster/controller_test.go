package cluster

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/moby/swarmkit/v2/agent/exec"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/model"
)

// A restartedNode has one task from its last run. Like the real runner, it knows the task only after it has joined its
// networks, which may be later than the agent's first calls.
type restartedNode struct {
	*fakeRunner
	t      *testing.T
	c      *Cluster
	joined chan struct{}
	calls  chan string
}

func newRestartedNode(t *testing.T) *restartedNode {
	n := &restartedNode{t: t, joined: make(chan struct{}), calls: make(chan string, 100)}
	n.fakeRunner = newFakeRunner(t.TempDir(), func(_ string, data any) { n.calls <- data.(taskEvent).Op })
	n.c = compose(&localNode{taskRunner: n, cfg: Config{StateDir: t.TempDir()}, log: slog.Default(), changed: make(chan struct{})})
	if err := os.WriteFile(n.file("t1"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	return n
}

func (n *restartedNode) PrepareTask(ctx context.Context, task *model.Task) error {
	select {
	case <-n.joined:
		return n.fakeRunner.PrepareTask(ctx, task)
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (n *restartedNode) DrainDelay(string, bool) (least, most time.Duration) { return 0, 0 }

func (n *restartedNode) DelayStop(_ context.Context, id string, _ func(time.Duration)) error {
	_, leave := n.enter("delay", id, nil)
	leave()
	return nil
}

// controller returns the controller of the task, which the agent has recorded in a state.
func (n *restartedNode) controller(program string, state swarmapi.TaskState) *taskController {
	tc, err := (&executor{c: n.c}).Controller(&swarmapi.Task{
		ID: "t1", Status: swarmapi.TaskStatus{State: state},
		Spec: swarmapi.TaskSpec{Runtime: &swarmapi.TaskSpec_Container{Container: &swarmapi.ContainerSpec{Image: program}}},
	})
	if err != nil {
		n.t.Fatal(err)
	}
	return tc.(*taskController)
}

// expectCalls waits until nothing happens any more, and checks the runner's calls since the last check.
func (n *restartedNode) expectCalls(want string) {
	n.t.Helper()
	synctest.Wait()
	var calls []string
	for len(n.calls) > 0 {
		calls = append(calls, <-n.calls)
	}
	if got := strings.Join(calls, " "); got != want {
		n.t.Errorf("the runner's calls are %q, want %q", got, want)
	}
}

// SwarmKit cancels a call whenever the task changes, as it does when the only manager starts.
func TestCancelledShutdownReportsNoEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newRestartedNode(t)
		tc := n.controller("web", swarmapi.TaskStateRunning)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := tc.Shutdown(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Shutdown returned %v while the task runs", err)
		}
		close(n.joined)
		if err := tc.Shutdown(t.Context()); err != nil {
			t.Error(err)
		}
		n.expectCalls("prepare delay shutdown")
	})
}

// Only a task with a replacement waits for SwarmKit's call of Shutdown, which comes a second late.
func TestRemovedTaskStopsAtOnce(t *testing.T) {
	for desired, want := range map[swarmapi.TaskState]swarmapi.TaskState{
		swarmapi.TaskStateRemove: swarmapi.TaskStateShutdown, swarmapi.TaskStateShutdown: swarmapi.TaskStateRunning,
	} {
		synctest.Test(t, func(t *testing.T) {
			n := newRestartedNode(t)
			close(n.joined)
			tc, session := n.controller("web", swarmapi.TaskStateRunning), new(assignmentStream)
			n.c.tasks.assignments.Store(session)
			ctx, cancel := context.WithCancel(t.Context())
			time.AfterFunc(time.Hour, func() {
				order := &swarmapi.Assignment{Item: &swarmapi.Assignment_Task{Task: &swarmapi.Task{ID: "t1", DesiredState: desired}}}
				session.table.apply(&swarmapi.AssignmentsMessage{Changes: []*swarmapi.AssignmentChange{{Assignment: order}}})
				cancel()
			})
			status, _ := exec.Do(ctx, &swarmapi.Task{DesiredState: swarmapi.TaskStateRunning, Status: swarmapi.TaskStatus{State: swarmapi.TaskStateRunning}}, tc)
			report := n.c.tasks.amend(&swarmapi.UpdateTaskStatusRequest{Updates: []*swarmapi.UpdateTaskStatusRequest_TaskStatusUpdate{{TaskID: "t1", Status: status}}})
			if got := report.Updates[0].Status.State; got != want {
				t.Errorf("desired state %v: the agent reports %v, want %v", desired, got, want)
			}
			if want == swarmapi.TaskStateShutdown {
				n.expectCalls("prepare wait delay shutdown")
			} else {
				n.expectCalls("prepare wait")
			}
		})
	}
}

// SwarmKit makes no call for a task that it counts as ended.
func TestEndedTaskThatRunsIsStopped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newRestartedNode(t)
		n.controller("web", swarmapi.TaskStateShutdown)
		close(n.joined)
		n.expectCalls("prepare delay shutdown")
	})
}

// A task that waits for its predecessor may be in the state "starting", and has no process to take over.
func TestWaitingTaskOutlivesNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newRestartedNode(t)
		removeFile(t, n.file("t1"))
		close(n.joined)
		if err := n.controller("web", swarmapi.TaskStateStarting).Start(t.Context()); err != nil {
			t.Error(err)
		}
		n.expectCalls("prepare prepare start")
	})
}

// A new leader deletes the stopping tasks of a scale-down or of a removed service.
func TestDeletedTaskKeepsDelayAndGrace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newRestartedNode(t)
		tc := n.controller("stubborn", swarmapi.TaskStateRunning)
		session := new(assignmentStream)
		session.table.apply(&swarmapi.AssignmentsMessage{Type: swarmapi.AssignmentsMessage_COMPLETE})
		n.c.tasks.assignments.Store(session)
		removed := make(chan error)
		go func() { removed <- tc.Remove(t.Context()) }()
		n.expectCalls("")
		close(n.joined)
		time.Sleep(time.Hour)
		n.expectCalls("prepare delay shutdown")

		began := time.Now()
		n.c.EndTasks(t.Context())
		if err := <-removed; err != nil || time.Since(began) != removeTimeout {
			t.Errorf("a stopping node has removed the task after %v: %v", time.Since(began), err)
		}
		n.expectCalls("shutdown terminate remove")
	})
}

// If the node is killed while it stops its tasks, its next run completes their stop.
func TestEndTasksRecordsThemFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newRestartedNode(t)
		close(n.joined)
		n.controller("stubborn", swarmapi.TaskStateRunning)
		defer time.Sleep(removeTimeout + killTimeout)
		go n.c.EndTasks(t.Context())
		n.expectCalls("prepare shutdown")
		task := &swarmapi.Task{ID: "t1", Status: swarmapi.TaskStatus{State: swarmapi.TaskStateRunning}}
		if n.c.markIfStopped(task); task.DesiredState != swarmapi.TaskStateShutdown {
			t.Errorf("the next run would want the state %v", task.DesiredState)
		}
	})
}
