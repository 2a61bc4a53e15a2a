package spec

import (
	"reflect"

	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/model"
)

// checkNodes refuses a service if only this node may get its tasks, and would refuse
// them. It does not repeat the check for a change that leaves the tasks as they are,
// such as another number of replicas.
func (m *Manager) checkNodes(sw *Swarm, s *swarmapi.ServiceSpec, current *swarmapi.Service) error {
	unchanged := current != nil && reflect.DeepEqual(current.Spec.Task, s.Task)
	if unchanged {
		return nil
	}
	nodes, err := sw.Nodes()
	if err != nil {
		return err
	}
	nodes = Candidates(nodes, s.Task.Placement)
	if len(nodes) != 1 || nodes[0].ID != m.NodeID {
		return nil
	}
	expanded, err := expand(&swarmapi.Task{Spec: s.Task, ServiceAnnotations: s.Annotations, NodeID: m.NodeID, Slot: 1}, m.Node)
	if err != nil {
		return nil // checkServiceSpec reports this error, and the next one
	}
	task, err := translate(expanded)
	if err != nil {
		return nil
	}
	networks, err := sw.Networks()
	if err != nil {
		return err
	}
	for _, a := range s.Task.Networks {
		if n, err := PickNetwork(networks, a.Target); err == nil { // convert has found it
			task.Networks = append(task.Networks, model.TaskNetwork{Network: model.Network{ID: n.ID, Internal: n.Spec.Internal}})
		}
	}
	return errdefs.InvalidParameter(m.CheckTask(task))
}
