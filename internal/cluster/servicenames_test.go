package cluster

import (
	"context"
	"testing"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"google.golang.org/grpc"
)

func serviceWithHostname(hostname string, replicas uint64) *swarmapi.Service {
	return &swarmapi.Service{ID: "id", Spec: swarmapi.ServiceSpec{
		Annotations: swarmapi.Annotations{Name: "DB", Labels: map[string]string{"site": "a"}},
		Mode:        &swarmapi.ServiceSpec_Replicated{Replicated: &swarmapi.ReplicatedService{Replicas: replicas}},
		Task:        swarmapi.TaskSpec{Runtime: &swarmapi.TaskSpec_Container{Container: &swarmapi.ContainerSpec{Hostname: hostname}}},
	}}
}

func TestSlotHosts(t *testing.T) {
	for _, c := range []struct {
		hostname string
		replicas uint64
		want     string
	}{
		{"{{.Service.Name}}-{{ .Task.Slot }}", 0, "db-#"},
		{`{{index .Service.Labels "site"}}{{.Task.Slot}}.example.com`, 2, "a#.example.com"},
		{"mq", 1, "mq"},
		{"mq", 0, ""},
		{"example.com", 1, "example.com"},
		{"example.com", 0, ""},
		{"{{.Node.Hostname}}", 1, ""},
		{"{{.Task.Name}}", 1, ""},
		{"db-{{.Task.Slot}}-{{.Task.ID}}", 1, ""},
		{"gossip refuses spaces", 1, ""},
		{"{{", 1, ""},
	} {
		if got := slotHosts(serviceWithHostname(c.hostname, c.replicas)); got.Pattern != c.want {
			t.Errorf("%+v: got %+v", c, got)
		}
	}
	for _, policy := range []*swarmapi.RestartPolicy{{Condition: swarmapi.RestartOnNone}, {Condition: swarmapi.RestartOnAny, MaxAttempts: 1}} {
		s := serviceWithHostname("nas", 1)
		s.Spec.Task.Restart = policy
		if got := slotHosts(s); got.Has("nas") {
			t.Errorf("a service that may end hides %+v", got)
		}
		if s.Spec.Annotations.Labels = stableLabel; !slotHosts(s).Has("nas") {
			t.Error("the host name of a stable slot goes outside")
		}
	}
	if got := slotHosts(serviceWithHostname("node{{.Task.Slot}}", 0)); got.Has("node7") {
		t.Errorf("a service that has never run hides %+v", got)
	}
}

type taskInSlot4 struct{ swarmapi.ControlClient }

func (taskInSlot4) ListTasks(context.Context, *swarmapi.ListTasksRequest, ...grpc.CallOption) (*swarmapi.ListTasksResponse, error) {
	return &swarmapi.ListTasksResponse{Tasks: []*swarmapi.Task{{Slot: 4}}}, nil
}

func TestSlotHostsAfterScaling(t *testing.T) {
	var earlier []ServiceNames
	for _, step := range []struct{ replicas, last uint64 }{{3, 4}, {6, 6}, {0, 6}} {
		got, err := withPastSlots(t.Context(), taskInSlot4{}, serviceWithHostname("db-{{.Task.Slot}}", step.replicas), earlier)
		if err != nil || got.Last != step.last {
			t.Errorf("%+v: got %+v, %v", step, got, err)
		}
		earlier = []ServiceNames{{ID: "id", Hosts: got}}
	}
}
