package spec

import (
	"context"
	"sync"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// A Swarm is the view of the swarm for one request. Each function asks the manager at
// most once, so that all checks see the same. Callers must not change the results.
type Swarm struct {
	Networks func() ([]*swarmapi.Network, error)
	Nodes    func() ([]*swarmapi.Node, error)
	Services func() ([]*swarmapi.Service, error)
	// OwnPorts returns the ID and the ports of the manager's own node. It may be nil.
	OwnPorts func() (nodeID string, ports directory.FallbackMachine)

	tasksOf func(serviceID string) ([]*swarmapi.Task, error) // asks each time; may be nil
}

// NewSwarm returns a view that reads through ctl until ctx ends.
func NewSwarm(ctx context.Context, ctl swarmapi.ControlClient) *Swarm {
	return &Swarm{
		Networks: sync.OnceValues(func() ([]*swarmapi.Network, error) {
			resp, err := ctl.ListNetworks(ctx, &swarmapi.ListNetworksRequest{})
			if err != nil {
				return nil, err
			}
			return resp.Networks, nil
		}),
		Nodes: sync.OnceValues(func() ([]*swarmapi.Node, error) {
			resp, err := ctl.ListNodes(ctx, &swarmapi.ListNodesRequest{})
			if err != nil {
				return nil, err
			}
			return resp.Nodes, nil
		}),
		Services: sync.OnceValues(func() ([]*swarmapi.Service, error) {
			resp, err := ctl.ListServices(ctx, &swarmapi.ListServicesRequest{})
			if err != nil {
				return nil, err
			}
			return resp.Services, nil
		}),
		tasksOf: func(serviceID string) ([]*swarmapi.Task, error) {
			resp, err := ctl.ListTasks(ctx, &swarmapi.ListTasksRequest{Filters: &swarmapi.ListTasksRequest_Filters{ServiceIDs: []string{serviceID}}})
			if err != nil {
				return nil, err
			}
			return resp.Tasks, nil
		},
	}
}
