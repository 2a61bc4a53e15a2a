package cluster

import (
	"context"
	"slices"
	"testing"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/protobuf/ptypes"
	"google.golang.org/grpc"

	"github.com/ovnd/ovnd/internal/model"
)

// taskLister answers ListTasks from a list, by the filter of desired states.
type taskLister struct {
	swarmapi.ControlClient
	tasks []*swarmapi.Task
}

func (l taskLister) ListTasks(_ context.Context, req *swarmapi.ListTasksRequest, _ ...grpc.CallOption) (*swarmapi.ListTasksResponse, error) {
	resp := new(swarmapi.ListTasksResponse)
	for _, t := range l.tasks {
		if wanted := req.Filters.DesiredStates; len(wanted) == 0 || slices.Contains(wanted, t.DesiredState) {
			resp.Tasks = append(resp.Tasks, t.Copy())
		}
	}
	return resp, nil
}

func TestDrainingTasksAreShown(t *testing.T) {
	const running, ready, shutdown = swarmapi.TaskStateRunning, swarmapi.TaskStateReady, swarmapi.TaskStateShutdown
	message := model.DrainDelayMessage(time.Minute)
	task := func(id string, slot uint64, desired, state swarmapi.TaskState, message string, age time.Duration) *swarmapi.Task {
		status := swarmapi.TaskStatus{State: state, Message: message, AppliedAt: ptypes.MustTimestampProto(time.Now().Add(-age))}
		return &swarmapi.Task{ID: id, ServiceID: "web", Slot: slot, DesiredState: desired, Status: status}
	}
	needsPort := task("needs the port", 4, running, swarmapi.TaskStatePending, "", 0)
	needsPort.Status.Err = "no suitable node (host-mode port already in use on 1 node)"
	ctl := taskLister{tasks: []*swarmapi.Task{
		task("serves", 1, running, running, "started", 0),
		task("node stops", 2, running, running, message, 0),
		task("node has stopped", 3, running, running, message, time.Hour),
		task("scaled down", 4, swarmapi.TaskStateRemove, running, message, 0), needsPort,
		task("replaced", 5, shutdown, running, message, 0),
		task("successor", 5, ready, ready, "prepared", 0),
		task("restarts", 3, ready, ready, "prepared", 0),
	}}
	for desired, want := range map[swarmapi.TaskState][]string{
		running:                  {"serves: ", "needs the port: " + model.SuccessorWaits},
		ready:                    {"successor: " + model.SuccessorWaits, "restarts: "},
		shutdown:                 {"node stops: " + message, "node has stopped: ", "replaced: " + message},
		swarmapi.TaskStateRemove: {"scaled down: " + message},
	} {
		tasks, err := listTasks(t.Context(), ctl, swarmapi.ListTasksRequest_Filters{DesiredStates: []swarmapi.TaskState{desired}})
		var got []string
		for _, task := range tasks {
			got = append(got, task.ID+": "+task.Status.Err)
		}
		if !slices.Equal(got, want) || err != nil {
			t.Errorf("%v: %q, %v; want %q", desired, got, err, want)
		}
	}
}
