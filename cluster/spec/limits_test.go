package spec

import (
	"testing"

	swarmapi "github.com/moby/swarmkit/v2/api"
)

// A new limit needs nodes that enforce it, or whose users have allowed them to drop it.
func TestCheckLimits(t *testing.T) {
	limited := func(memory int64) *swarmapi.ServiceSpec {
		return containerService(func(s *swarmapi.ServiceSpec, _ *swarmapi.ContainerSpec) {
			s.Task.Resources = &swarmapi.ResourceRequirements{Limits: &swarmapi.Resources{MemoryBytes: memory}}
		})
	}
	for name, c := range map[string]struct {
		label, value string
		req          Request
		refused      bool
	}{
		"no cgroup":       {LabelCgroup, "", Request{}, true},
		"a cgroup":        {LabelCgroup, "memory", Request{}, false},
		"allowed to drop": {LabelIgnoreLimits, "true", Request{}, false},
		"added":           {LabelCgroup, "", Request{Current: &swarmapi.Service{Spec: *limited(0)}}, true},
		"changed":         {LabelCgroup, "", Request{Current: &swarmapi.Service{Spec: *limited(1)}}, false},
		"rolled back":     {LabelCgroup, "", Request{Current: &swarmapi.Service{Spec: *limited(0)}, Rollback: true}, false},
	} {
		n := testNode("n1", "0")
		n.Description.Engine.Labels[c.label] = c.value
		if err := checkLimits(NewSwarm(t.Context(), &fakeControl{nodes: []*swarmapi.Node{n}}), limited(2), c.req); (err != nil) != c.refused {
			t.Errorf("%s: %v", name, err)
		}
	}
}
