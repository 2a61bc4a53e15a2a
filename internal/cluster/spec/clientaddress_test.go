package spec

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/moby/moby/api/types/swarm"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/orchestrator"
	"google.golang.org/grpc"
)

const headerLabel = "ovnd.client-address=proxy-protocol"

func (c *fakeControl) ListTasks(context.Context, *swarmapi.ListTasksRequest, ...grpc.CallOption) (*swarmapi.ListTasksResponse, error) {
	return &swarmapi.ListTasksResponse{Tasks: c.tasks}, nil
}

func publishedServer(image string, labels ...string) swarm.ServiceSpec {
	s := labelled(labels...)
	s.EndpointSpec, s.TaskTemplate.ContainerSpec.Image = publishing(8080).EndpointSpec, image
	return s
}

func storedSpec(t *testing.T, s swarm.ServiceSpec) *swarmapi.ServiceSpec {
	t.Helper()
	stored, _, err := submit(t, &fakeControl{}, Request{Spec: s})
	if err != nil {
		t.Fatal(err)
	}
	return stored
}

func refusesHeaderRemoval(t *testing.T, ctl *fakeControl, req Request) bool {
	t.Helper()
	_, _, err := submit(t, ctl, req)
	if err != nil && !strings.Contains(err.Error(), "any client could claim any address") {
		t.Fatal(err)
	}
	return err != nil
}

func TestHeaderRemovalIsRefused(t *testing.T) {
	with := func(s swarm.ServiceSpec, change func(*swarm.ServiceSpec)) swarm.ServiceSpec { change(&s); return s }
	force := func(s *swarm.ServiceSpec) { s.TaskTemplate.ForceUpdate++ }
	unpublish := func(s *swarm.ServiceSpec) { s.EndpointSpec = nil }
	server, sidecar := publishedServer("nginx", headerLabel), publishedServer(sidecarImage, headerLabel)
	for name, c := range map[string]struct {
		from, to swarm.ServiceSpec
		refused  bool
	}{
		"removed alone":            {server, publishedServer("nginx"), true},
		"removed with empty lists": {server, with(publishedServer("nginx"), func(s *swarm.ServiceSpec) { s.TaskTemplate.ContainerSpec.Env = []string{} }), true},
		"removed with other ports": {server, with(publishedServer("nginx"), func(s *swarm.ServiceSpec) { s.EndpointSpec = publishing(8081).EndpointSpec }), true},
		"changed to keep":          {server, publishedServer("nginx", "ovnd.client-address=keep"), true},
		"removed from a sidecar":   {sidecar, with(publishedServer(sidecarImage), force), true},
		"a sidecar's ports go too": {sidecar, with(publishedServer(sidecarImage), unpublish), false},
		"added alone":              {publishedServer("nginx"), server, false},
		"removed with the image":   {server, publishedServer("caddy"), false},
		"removed by force":         {server, with(publishedServer("nginx"), force), false},
		"removed without ports":    {with(server, unpublish), with(publishedServer("nginx"), unpublish), false},
	} {
		from := storedSpec(t, c.from)
		for how, req := range map[string]Request{
			"update":   {Spec: c.to, Current: &swarmapi.Service{Spec: *from}},
			"rollback": {Spec: c.from, Current: &swarmapi.Service{Spec: *from, PreviousSpec: storedSpec(t, c.to)}, Rollback: true},
		} {
			if got := refusesHeaderRemoval(t, &fakeControl{}, req); got != c.refused {
				t.Errorf("%s: the %s is refused: %v", name, how, got)
			}
		}
	}
}

// An update may return to the server of a task that an earlier update has not replaced yet.
func TestHeaderRemovalFromOldTask(t *testing.T) {
	plain, header, other := publishedServer("nginx"), storedSpec(t, publishedServer("nginx", headerLabel)), storedSpec(t, publishedServer("caddy"))
	for name, c := range map[string]struct {
		created, previous *swarmapi.ServiceSpec
		state             swarmapi.TaskState
		refused           bool
	}{
		"created with the label": {header, other, swarmapi.TaskStateRunning, true},
		"labelled later":         {storedSpec(t, plain), header, swarmapi.TaskStateRunning, true},
		"it has lost the label":  {header, storedSpec(t, plain), swarmapi.TaskStateRunning, false},
		"it has ended meanwhile": {header, header, swarmapi.TaskStateShutdown, false},
	} {
		task := orchestrator.NewTask(nil, &swarmapi.Service{Spec: *c.created}, 1, "n1")
		task.Status.State = c.state
		req := Request{Spec: plain, Current: &swarmapi.Service{Spec: *other, PreviousSpec: c.previous}}
		if got := refusesHeaderRemoval(t, &fakeControl{tasks: []*swarmapi.Task{task}}, req); got != c.refused {
			t.Errorf("%s: the update is refused: %v", name, got)
		}
	}
}

func TestHeaderKeepsTasksFromDocker(t *testing.T) {
	if p := storedSpec(t, publishedServer("nginx", headerLabel)).Task.Placement; p == nil || !slices.Contains(p.Constraints, rulesConstraint) {
		t.Errorf("the placement is %v", p)
	}
}
