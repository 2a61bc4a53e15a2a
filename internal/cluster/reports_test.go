package cluster

import (
	"slices"
	"testing"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/model"
)

func TestOvertakenReportIsRepeated(t *testing.T) {
	tc := new(taskController)
	tasks := &taskSet{byID: map[string]*taskController{"t": tc}}
	report := &swarmapi.UpdateTaskStatusRequest{Updates: []*swarmapi.UpdateTaskStatusRequest_TaskStatusUpdate{
		{TaskID: "t", Status: &swarmapi.TaskStatus{State: swarmapi.TaskStateRunning, Message: "started"}},
	}}
	var sent []string
	err := tasks.sendAmended(report, func(amended any) error {
		tc.serves.Store(true) // while the report is on its way
		sent = append(sent, amended.(*swarmapi.UpdateTaskStatusRequest).Updates[0].Status.Message)
		return nil
	})
	if want := []string{"started", model.TaskServes}; err != nil || !slices.Equal(sent, want) {
		t.Errorf("the manager got %q and the agent %v, want %q", sent, err, want)
	}
}
