package inspect

import (
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/orchestrator"

	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// This file says what an update of a service's spec means for its running tasks.

// ReplacesTasks reports whether an update from current to s replaces all running tasks. A change of constraints does not
// count, because it may move only some tasks.
func ReplacesTasks(s, current *swarmapi.ServiceSpec) bool {
	s, current = asStored(s), asStored(current)
	running := &swarmapi.Task{
		Spec: current.Task, Endpoint: &swarmapi.Endpoint{Spec: current.Endpoint},
		DesiredState: swarmapi.TaskStateRunning, Status: swarmapi.TaskStatus{State: swarmapi.TaskStateRunning},
	}
	running.Spec.Placement = s.Task.Placement // ignore constraints: a service's first ovnd.allow rule adds one
	return orchestrator.IsTaskDirty(&swarmapi.Service{Spec: *s}, running, nil)
}

// asStored returns a spec as the store would return it, with nil for each empty list. SwarmKit's comparison tells the two apart.
func asStored(s *swarmapi.ServiceSpec) *swarmapi.ServiceSpec {
	var stored swarmapi.ServiceSpec
	if wire, err := s.Marshal(); err != nil || stored.Unmarshal(wire) != nil {
		return s // SwarmKit refuses it too
	}
	return &stored
}

// TakesHeader reports whether a service has the label for the PROXY protocol.
func TakesHeader(s *swarmapi.ServiceSpec) bool {
	mode := label.ClientAddress.Of(s.Annotations.Labels)
	return mode == directory.ClientAddressProxy
}
