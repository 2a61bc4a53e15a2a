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
		from, to      swarm.ServiceSpec
		version, want string
	}{
		"removed alone":             {service("nginx", header), service("nginx"), "0.12.0", believes},
		"removed with empty lists":  {service("nginx", header), fromCLI, "0.12.0", believes},
		"changed to keep":           {service("nginx", header), service("nginx", "ovnd.client-address=keep"), "0.12.0", believes},
		"removed with a new rule":   {service("nginx", header), service("nginx", "ovnd.allow.81=any"), "0.12.0", believes},
		"removed from a sidecar":    {service(sidecarImage, header), newSidecar, "0.12.0", believes},
		"added alone":               {service("nginx"), service("nginx", header), "0.11.0", ""},
		"removed with the tasks":    {service("nginx", header), service("caddy"), "0.12.0", ""},
		"kept":                      {service("nginx", header), service("caddy", header), "0.11.0", ""},
		"removed beside 0.11":       {service("nginx", header), service("caddy"), "0.11.0", old},
		"added beside 0.11":         {service("nginx"), service("caddy", header), "0.11.0", old},
		"removed alone beside 0.11": {service("nginx", header), service("nginx"), "0.11.0", believes},
	} {
		node := enforcingNode("n1")
		node.Description.Engine.EngineVersion = c.version
		ctl := &fakeControl{nodes: []*swarmapi.Node{node}}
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
