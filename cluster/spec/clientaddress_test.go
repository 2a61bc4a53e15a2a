package spec

import (
	"strings"
	"testing"

	"github.com/moby/moby/api/types/swarm"
	swarmapi "github.com/moby/swarmkit/v2/api"
)

func TestHeaderChangeWarns(t *testing.T) {
	const header, believes, old = "ovnd.client-address=proxy-protocol", "lets any client claim any address", "node n1 cannot keep the PROXY header"
	service := func(image string, labels ...string) swarm.ServiceSpec {
		s := labelled(labels...)
		s.EndpointSpec, s.TaskTemplate.ContainerSpec.Image = publishing(8080).EndpointSpec, image
		return s
	}
	newSidecar := service(sidecarImage)
	newSidecar.TaskTemplate.ForceUpdate++
	fromCLI := service("nginx")
	fromCLI.TaskTemplate.ContainerSpec.Env = []string{}
	for name, c := range map[string]struct {
		from, to  swarm.ServiceSpec
		hasDocker bool
		want      string
	}{
		"removed alone":               {service("nginx", header), service("nginx"), false, believes},
		"removed with empty lists":    {service("nginx", header), fromCLI, false, believes},
		"changed to keep":             {service("nginx", header), service("nginx", "ovnd.client-address=keep"), false, believes},
		"removed with a new rule":     {service("nginx", header), service("nginx", "ovnd.allow.81=any"), false, believes},
		"removed from a sidecar":      {service(sidecarImage, header), newSidecar, false, believes},
		"added alone":                 {service("nginx"), service("nginx", header), false, ""},
		"removed with the tasks":      {service("nginx", header), service("caddy"), false, ""},
		"kept":                        {service("nginx", header), service("caddy", header), true, ""},
		"removed beside Docker":       {service("nginx", header), service("caddy"), true, old},
		"added beside Docker":         {service("nginx"), service("caddy", header), true, old},
		"removed alone beside Docker": {service("nginx", header), service("nginx"), true, believes},
	} {
		ctl := &fakeControl{nodes: []*swarmapi.Node{enforcingNode("n1")}}
		if c.hasDocker {
			ctl.nodes[0] = dockerNode("n1")
		}
		from, _, err := submit(t, ctl, Request{Spec: c.from})
		if err != nil {
			t.Fatal(name, err)
		}
		to, update, err := submit(t, ctl, Request{Spec: c.to, Current: &swarmapi.Service{Spec: *from}})
		if err != nil {
			t.Fatal(name, err)
		}
		_, rollback, _ := submit(t, ctl, Request{Spec: c.from, Current: &swarmapi.Service{Spec: *from, PreviousSpec: to}, Rollback: true})
		for _, got := range []string{update, rollback} {
			if strings.Contains(got, "PROXY") != (c.want != "") || !strings.Contains(got, c.want) {
				t.Errorf("%s: warning %q, want %q", name, got, c.want)
			}
		}
	}
}
