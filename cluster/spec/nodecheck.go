package spec

import (
	"context"
	"reflect"

	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"
)

// checkNodes refuses a service if all nodes that may get its tasks would refuse them,
// as far as this manager knows the nodes. It does not repeat the check for a change
// that leaves the tasks as they are, such as another number of replicas.
func (m *Manager) checkNodes(ctx context.Context, ctl swarmapi.ControlClient, s *swarmapi.ServiceSpec, current *swarmapi.Service) error {
	if current != nil && reflect.DeepEqual(current.Spec.Task, s.Task) {
		return nil
	}
	resp, err := ctl.ListNodes(ctx, &swarmapi.ListNodesRequest{})
	if err != nil {
		return err
	}
	nodes := Candidates(resp.Nodes, s.Task.Placement)
	var p problems
	if len(nodes) == 1 && nodes[0].ID == m.NodeID {
		p.add(m.checkHere(s))
	}
	if err := p.err(); err != nil {
		return errdefs.InvalidParameter(err)
	}
	return nil
}

// checkHere returns the reasons why this node could not run a task of the service.
func (m *Manager) checkHere(s *swarmapi.ServiceSpec) error {
	if m.CheckTask == nil {
		return nil
	}
	task, err := TaskFromAPI(&swarmapi.Task{Spec: s.Task, ServiceAnnotations: s.Annotations, NodeID: m.NodeID, Slot: 1}, m.Node)
	if err != nil {
		return nil // checkServiceSpec reports this error
	}
	return m.CheckTask(task)
}
