package model

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/label"
)

func TestNameDeadlocks(t *testing.T) {
	var services []swarm.Service
	for _, name := range []string{"a", "b", "stable"} {
		services = append(services, swarm.Service{ID: name, Spec: swarm.ServiceSpec{
			Annotations: swarm.Annotations{Name: name, Labels: map[string]string{label.StableSlots.Key: name}},
			Mode:        swarm.ServiceMode{Replicated: new(swarm.ReplicatedService)},
		}})
	}
	asks := func(from, to string) swarm.Task {
		return swarm.Task{ServiceID: from, Status: swarm.TaskStatus{Message: NameWait{to + "-1", to}.String()}}
	}
	failed := swarm.Task{ServiceID: "a", Status: swarm.TaskStatus{Err: "unhealthy; " + NameWait{"a.2", "a"}.String()}}
	successor := func(state swarm.TaskState) swarm.Task {
		return swarm.Task{CreatedAt: time.Now(), ServiceID: "a", Status: swarm.TaskStatus{State: state}}
	}
	for name, c := range map[string]struct {
		tasks []swarm.Task
		want  string
	}{
		"a slow database":       {[]swarm.Task{asks("a", "b")}, ""},
		"a cluster, and client": {[]swarm.Task{asks("a", "b"), asks("b", "b")}, "b"},
		"two services":          {[]swarm.Task{asks("a", "b"), asks("b", "a")}, "a b"},
		"the label is there":    {[]swarm.Task{asks("stable", "stable")}, ""},
		"the next attempt":      {[]swarm.Task{failed, successor(swarm.TaskStateStarting)}, "a"},
		"it has recovered":      {[]swarm.Task{failed, successor(swarm.TaskStateRunning)}, ""},
	} {
		if got := NameDeadlocks(services, c.tasks); strings.Join(slices.Sorted(maps.Keys(got)), " ") != c.want {
			t.Errorf("%s: got %v, want %q", name, got, c.want)
		}
	}
}
