package cluster

import (
	"context"
	"slices"
	"strings"
	"time"

	gogotypes "github.com/gogo/protobuf/types"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/cluster/volumes"
	"github.com/ovnd/ovnd/internal/model"
)

// listTasks lists tasks as the API shows them: see showDraining. The filter of desired states applies to that form.
func listTasks(ctx context.Context, ctl swarmapi.ControlClient, f swarmapi.ListTasksRequest_Filters) ([]*swarmapi.Task, error) {
	wanted := f.DesiredStates
	if slices.Contains(wanted, swarmapi.TaskStateShutdown) || slices.Contains(wanted, swarmapi.TaskStateRunning) {
		f.DesiredStates = append(slices.Clone(wanted), swarmapi.TaskStateRunning, swarmapi.TaskStateShutdown)
	}
	resp, err := ctl.ListTasks(ctx, &swarmapi.ListTasksRequest{Filters: &f})
	if err != nil {
		return nil, err
	}
	now := time.Now()
	for _, t := range resp.Tasks {
		showDeferred(t)
		showDraining(t, now)
	}
	tasks := slices.DeleteFunc(resp.Tasks, func(t *swarmapi.Task) bool { return len(wanted) > 0 && !slices.Contains(wanted, t.DesiredState) })
	return tasks, explainSuccessors(ctx, ctl, tasks, now)
}

// showDeferred keeps a task among the running ones while its stop waits. Proxies such as Traefik send only to those.
func showDeferred(t *swarmapi.Task) {
	if volumes.IsDeferred(t) {
		t.DesiredState = swarmapi.TaskStateRunning
	}
}

// showDraining takes a task whose drain delay has begun out of the running ones, and shows the wait where `service ps`
// has room for it.
func showDraining(t *swarmapi.Task, now time.Time) {
	hasBegun, isOver := drainDelayOf(t, now)
	if !hasBegun {
		return
	}
	t.DesiredState = max(t.DesiredState, swarmapi.TaskStateShutdown)
	if !isOver && t.Status.Err == "" {
		t.Status.Err = t.Status.Message
	}
}

// drainDelayOf reports how far a running task's delay is. The message alone cannot say that it is over: a node that
// has stopped reports nothing more.
func drainDelayOf(t *swarmapi.Task, now time.Time) (hasBegun, isOver bool) {
	delay, ok := model.ParseDrainDelayMessage(t.Status.Message)
	if !ok || t.Status.State != swarmapi.TaskStateRunning {
		return false, false
	}
	reported, _ := gogotypes.TimestampFromProto(t.Status.AppliedAt) // the leader sets it for each report
	return true, now.Sub(reported) > delay
}

// A taskPlace is a slot, or a node of a global service.
type taskPlace struct {
	serviceID, nodeID string
	slot              uint64
}

func placeOf(t *swarmapi.Task) taskPlace {
	if t.Slot == 0 {
		return taskPlace{serviceID: t.ServiceID, nodeID: t.NodeID}
	}
	return taskPlace{serviceID: t.ServiceID, slot: t.Slot}
}

// explainSuccessors adds the reason to tasks that wait for the drain delay of their predecessor. The progress of an
// update lists only the new tasks.
func explainSuccessors(ctx context.Context, ctl swarmapi.ControlClient, tasks []*swarmapi.Task, now time.Time) error {
	waiting := make(map[taskPlace]*swarmapi.Task)
	f := new(swarmapi.ListTasksRequest_Filters)
	for _, t := range tasks {
		if mayAwaitPredecessor(t) {
			waiting[placeOf(t)], f.ServiceIDs = t, append(f.ServiceIDs, t.ServiceID)
		}
	}
	if len(waiting) == 0 {
		return nil
	}
	slices.Sort(f.ServiceIDs)
	f.ServiceIDs = slices.Compact(f.ServiceIDs)
	resp, err := ctl.ListTasks(ctx, &swarmapi.ListTasksRequest{Filters: f})
	if err != nil {
		return err
	}
	for _, old := range resp.Tasks {
		if hasBegun, isOver := drainDelayOf(old, now); hasBegun && !isOver && waiting[placeOf(old)] != nil {
			waiting[placeOf(old)].Status.Err = model.SuccessorWaits
		}
	}
	return nil
}

// mayAwaitPredecessor reports whether the managers hold a task back, or find its port taken, and nothing else is wrong.
func mayAwaitPredecessor(t *swarmapi.Task) bool {
	if t.Status.State == swarmapi.TaskStatePending && t.DesiredState <= swarmapi.TaskStateRunning {
		return strings.Contains(t.Status.Err, "host-mode port already in use")
	}
	return t.Status.State == swarmapi.TaskStateReady && t.DesiredState == swarmapi.TaskStateReady && t.Status.Err == ""
}
