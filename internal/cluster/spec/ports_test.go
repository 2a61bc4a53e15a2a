package spec

import (
	"testing"

	swarmapi "github.com/moby/swarmkit/v2/api"
)

// A port that moves from host mode to the mesh is open already, because of the service's own task.
func TestFreshPorts(t *testing.T) {
	held := &swarmapi.PortConfig{PublishedPort: 8080, PublishMode: swarmapi.PublishModeHost}
	service := &swarmapi.Service{
		Spec:     swarmapi.ServiceSpec{Endpoint: &swarmapi.EndpointSpec{Ports: []*swarmapi.PortConfig{held}}},
		Endpoint: &swarmapi.Endpoint{Ports: []*swarmapi.PortConfig{held}},
	}
	sw := &Swarm{Services: func() ([]*swarmapi.Service, error) { return []*swarmapi.Service{service}, nil }}
	fresh, err := freshPorts(sw, []*swarmapi.PortConfig{{PublishedPort: 8080}, {PublishedPort: 8081}})
	if err != nil || len(fresh) != 1 || fresh[0].PublishedPort != 8081 {
		t.Errorf("%v, %v", fresh, err)
	}
}
