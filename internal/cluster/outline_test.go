package cluster

import (
	"slices"
	"testing"

	swarmapi "github.com/moby/swarmkit/v2/api"
)

func TestOutlineFillsTemplates(t *testing.T) {
	env := []string{"A=jobs-{{.Service.Name}}-{{.Task.Slot}}", `B={{index .Service.Labels "team"}}@{{.Node.Hostname}}`, "C=a=$b\n", "D", "E={{"}
	s := &swarmapi.Service{ID: "s", Spec: swarmapi.ServiceSpec{
		Annotations: swarmapi.Annotations{Name: "web", Labels: map[string]string{"team": "shop"}},
		Task:        swarmapi.TaskSpec{Runtime: &swarmapi.TaskSpec_Container{Container: &swarmapi.ContainerSpec{Env: slices.Clone(env)}}},
	}}
	manager := &swarmapi.Node{ID: "n", Description: &swarmapi.NodeDescription{Hostname: "server", Platform: &swarmapi.Platform{}}}
	if got, want := outlineOf(s, manager).Env, []string{"A=jobs-web-1", "B=shop@server", "C=a=$b\n", "D", "E={{"}; !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
	if got := outlineOf(s, nil).Env[1]; got != "B=shop@" {
		t.Errorf("before the manager is in the store: %q", got)
	}
	if got := s.Spec.Task.GetContainer().Env; !slices.Equal(got, env) {
		t.Errorf("the service has changed to %q", got)
	}
}
