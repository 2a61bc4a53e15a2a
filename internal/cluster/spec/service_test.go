package spec

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/moby/moby/api/types/swarm"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"google.golang.org/grpc"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// fakeControl is a manager's control API with fixed lists.
type fakeControl struct {
	swarmapi.ControlClient
	networks []*swarmapi.Network
	nodes    []*swarmapi.Node
	services []*swarmapi.Service
	tasks    []*swarmapi.Task
	asked    []string
}

func (c *fakeControl) ListNetworks(context.Context, *swarmapi.ListNetworksRequest, ...grpc.CallOption) (*swarmapi.ListNetworksResponse, error) {
	c.asked = append(c.asked, "networks")
	return &swarmapi.ListNetworksResponse{Networks: c.networks}, nil
}

func (c *fakeControl) ListNodes(context.Context, *swarmapi.ListNodesRequest, ...grpc.CallOption) (*swarmapi.ListNodesResponse, error) {
	c.asked = append(c.asked, "nodes")
	return &swarmapi.ListNodesResponse{Nodes: c.nodes}, nil
}

func (c *fakeControl) ListServices(context.Context, *swarmapi.ListServicesRequest, ...grpc.CallOption) (*swarmapi.ListServicesResponse, error) {
	c.asked = append(c.asked, "services")
	return &swarmapi.ListServicesResponse{Services: c.services}, nil
}

// testNode returns an ovnd node that is ready, and may publish ports from portStart on.
func testNode(name, portStart string) *swarmapi.Node {
	labels := map[string]string{LabelOvnd: "true", LabelPortStart: portStart}
	return &swarmapi.Node{
		ID:          name,
		Status:      swarmapi.NodeStatus{State: swarmapi.NodeStatus_READY},
		Description: &swarmapi.NodeDescription{Hostname: name, Engine: &swarmapi.EngineDescription{Labels: labels}},
	}
}

// dockerNode returns a node without ovnd's engine labels.
func dockerNode(name string) *swarmapi.Node {
	n := testNode(name, "")
	clear(n.Description.Engine.Labels)
	return n
}

// publishing returns a service that publishes the ports.
func publishing(ports ...uint32) swarm.ServiceSpec {
	s := swarm.ServiceSpec{TaskTemplate: swarm.TaskSpec{ContainerSpec: &swarm.ContainerSpec{Image: "nginx"}}, EndpointSpec: &swarm.EndpointSpec{}}
	for _, p := range ports {
		s.EndpointSpec.Ports = append(s.EndpointSpec.Ports, swarm.PortConfig{TargetPort: 80, PublishedPort: p})
	}
	return s
}

// All checks and warnings of a request share one answer for each list.
func TestOneViewOfTheSwarm(t *testing.T) {
	encrypted := testNetwork("id", "net")
	encrypted.DriverState.Options[directory.OptionEncrypted] = ""
	ctl := &fakeControl{networks: []*swarmapi.Network{encrypted}, nodes: []*swarmapi.Node{testNode("n1", "1024")}}
	req := Request{Spec: publishing(80)}
	req.Spec.TaskTemplate.Networks = []swarm.NetworkAttachmentConfig{{Target: "net"}}
	req.Spec.TaskTemplate.Resources = &swarm.ResourceRequirements{Limits: &swarm.Limit{Pids: 5}}
	checked := 0
	m := Manager{NodeID: "n1", Host: fakeHost{checkTask: func(*model.Task) error { checked++; return nil }}}
	s, warnings, err := m.Service(t.Context(), NewSwarm(t.Context(), ctl), req)
	if err != nil || s.Task.Networks[0].Target != "id" || len(warnings) != 2 || checked != 1 {
		t.Fatalf("%v: warnings %q, %d checks of the task, error %v", s, warnings, checked, err)
	}
	if want := []string{"networks", "nodes", "services"}; !slices.Equal(ctl.asked, want) {
		t.Errorf("the manager was asked for %q, want %q", ctl.asked, want)
	}
}

// The warning names the fallback port that will be free after the request.
func TestFallbackPortOfRequest(t *testing.T) {
	at8080 := &swarmapi.Service{ID: "s", Spec: swarmapi.ServiceSpec{Endpoint: &swarmapi.EndpointSpec{Ports: []*swarmapi.PortConfig{{PublishedPort: 8080}}}}}
	for name, tt := range map[string]struct {
		services []*swarmapi.Service
		req      Request
		want     string
	}{
		"free":               {nil, Request{Spec: publishing(80)}, "at port 8080"},
		"of another service": {[]*swarmapi.Service{at8080}, Request{Spec: publishing(80)}, "at port 18080"},
		"of the new service": {nil, Request{Spec: publishing(80, 8080)}, "at port 18080"},
		"given up":           {[]*swarmapi.Service{at8080}, Request{Spec: publishing(80), Current: at8080}, "at port 8080"},
	} {
		ctl := &fakeControl{nodes: []*swarmapi.Node{testNode("n1", "1024")}, services: tt.services}
		_, warnings, err := fakeHost{}.manager().Service(t.Context(), NewSwarm(t.Context(), ctl), tt.req)
		if err != nil || len(warnings) != 1 || !strings.Contains(warnings[0], tt.want) {
			t.Errorf("%s: %q, %v, want %q", name, warnings, err, tt.want)
		}
	}
}

// A port in host mode opens only on the nodes that the service may run on.
func TestFallbackPortInHostMode(t *testing.T) {
	for mode, want := range map[swarm.PortConfigPublishMode]int{swarm.PortConfigPublishModeHost: 0, swarm.PortConfigPublishModeIngress: 1} {
		s := publishing(80)
		s.EndpointSpec.Ports[0].PublishMode = mode
		s.TaskTemplate.Placement = &swarm.Placement{Constraints: []string{"node.hostname==n1"}}
		ctl := &fakeControl{nodes: []*swarmapi.Node{testNode("n1", "80"), testNode("n2", "1024")}}
		if _, warnings, err := (fakeHost{}).manager().Service(t.Context(), NewSwarm(t.Context(), ctl), Request{Spec: s}); err != nil || len(warnings) != want {
			t.Errorf("%s: %q, %v, want %d warnings", mode, warnings, err, want)
		}
	}
}

// A name that the manager does not know is refused, unless the manager's programs do not matter.
func TestUnknownName(t *testing.T) {
	m := Manager{NodeID: "manager", Host: fakeHost{pinImage: func(_ context.Context, r ImageRequest) (string, string, error) {
		if !r.AllowUnknown {
			return "", "", ErrNoImage
		}
		return r.Image, "", nil
	}}}
	constrain := func(c string) func(*swarm.TaskSpec, *fakeControl) {
		return func(t *swarm.TaskSpec, _ *fakeControl) { t.Placement = &swarm.Placement{Constraints: []string{c}} }
	}
	for name, tt := range map[string]struct {
		edit func(*swarm.TaskSpec, *fakeControl)
		want error
	}{
		"all nodes":       {func(*swarm.TaskSpec, *fakeControl) {}, ErrNoImage},
		"the manager too": {constrain("engine.labels.ovnd==true"), ErrNoImage},
		"only the worker": {constrain("node.hostname==worker"), nil},
		"entrypoint":      {func(t *swarm.TaskSpec, _ *fakeControl) { t.ContainerSpec.Command = []string{"/bin/x"} }, ErrNoImage},
		"drained manager": {func(_ *swarm.TaskSpec, c *fakeControl) { c.nodes[0].Spec.Availability = swarmapi.NodeAvailabilityDrain }, nil},
		"a Docker node":   {func(_ *swarm.TaskSpec, c *fakeControl) { c.nodes[1].Description.Engine.Labels = nil }, nil},
	} {
		ctl, req := &fakeControl{nodes: []*swarmapi.Node{testNode("manager", "0"), testNode("worker", "0")}}, Request{Spec: publishing()}
		tt.edit(&req.Spec.TaskTemplate, ctl)
		if _, _, err := m.Service(t.Context(), NewSwarm(t.Context(), ctl), req); !errors.Is(err, tt.want) {
			t.Errorf("%s: %v, want %v", name, err, tt.want)
		}
	}
}

// Docker's nodes may have an image whose registry does not answer. ovnd's nodes must not run a program in its place.
func TestOnlyImageWithDockerNodes(t *testing.T) {
	m := fakeHost{pinImage: func(context.Context, ImageRequest) (string, string, error) { return "", "", ErrOnlyImage }}.manager()
	docker := testNode("docker", "0")
	delete(docker.Description.Engine.Labels, LabelOvnd)
	ctl := &fakeControl{nodes: []*swarmapi.Node{testNode("n1", "0"), docker}}
	for constraint, isRefused := range map[string]bool{"node.hostname!=none": true, "node.hostname==docker": false} {
		task := containerService(func(s *swarmapi.ServiceSpec, _ *swarmapi.ContainerSpec) {
			s.Task.Placement = &swarmapi.Placement{Constraints: []string{constraint}}
		}).Task
		if _, err := m.pinImage(t.Context(), NewSwarm(t.Context(), ctl), &task, nil, ""); (err != nil) != isRefused {
			t.Errorf("%s: %v", constraint, err)
		}
	}
}

// Invalid values are refused also for Docker's nodes, but not if the service has them already, as 0.12 may have allowed.
func TestLabelValues(t *testing.T) {
	request := func(volumes string) Request {
		task := swarm.TaskSpec{
			ContainerSpec: &swarm.ContainerSpec{Image: "web", Labels: map[string]string{"ovnd.volumes": volumes}},
			Placement:     &swarm.Placement{Constraints: []string{"engine.labels.ovnd!=true"}},
		}
		return Request{Spec: swarm.ServiceSpec{Annotations: swarm.Annotations{Name: "web"}, TaskTemplate: task}}
	}
	m, sw := fakeHost{}.manager(), NewSwarm(t.Context(), &fakeControl{})
	stored, err := m.convert(sw, request("Pin"))
	if err == nil || !strings.Contains(err.Error(), "want pin or any") {
		t.Fatalf("a new service: %v", err)
	}
	for volumes, passes := range map[string]bool{"Pin": true, "pin": true, "Any": false} {
		req := request(volumes)
		req.Current = &swarmapi.Service{Spec: *stored}
		if _, err := m.convert(sw, req); (err == nil) != passes {
			t.Errorf("an update to %s: %v", volumes, err)
		}
	}
}
