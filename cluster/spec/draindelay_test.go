package spec

import (
	"strings"
	"testing"

	"github.com/moby/moby/api/types/swarm"
	swarmapi "github.com/moby/swarmkit/v2/api"
)

// onNet returns a service with two replicas on a network.
func onNet(network string, labels ...string) swarm.ServiceSpec {
	s := labelled(labels...)
	s.Mode.Replicated = &swarm.ReplicatedService{Replicas: new(uint64(2))}
	s.TaskTemplate.Networks = []swarm.NetworkAttachmentConfig{{Target: network}}
	return s
}

func swarmOfManager(n *swarmapi.Node) *fakeControl {
	n.Role = swarmapi.NodeRoleManager
	return &fakeControl{nodes: []*swarmapi.Node{n}, networks: []*swarmapi.Network{testNetwork("id1", "net"), testNetwork("id2", HostNetwork)}}
}

func TestDrainDelayIsAdvised(t *testing.T) {
	const (
		enable, port = "traefik.enable=true", "traefik.http.services.db.loadbalancer.server.port=80"
		advice       = "Traefik loses requests when a task of service db stops: add the service label ovnd.drain-delay=20s"
	)
	single, startFirst, job, published := onNet("net", enable), onNet("net", enable), onNet("net", enable), labelled(enable)
	*single.Mode.Replicated.Replicas, *startFirst.Mode.Replicated.Replicas = 1, 1
	startFirst.UpdateConfig = &swarm.UpdateConfig{Order: swarm.UpdateOrderStartFirst}
	job.Mode = swarm.ServiceMode{GlobalJob: &swarm.GlobalJob{}}
	published.EndpointSpec, published.Mode = publishing(8080).EndpointSpec, swarm.ServiceMode{Global: &swarm.GlobalService{}}
	for name, tt := range map[string]struct {
		spec swarm.ServiceSpec
		want string
	}{
		"enabled":            {onNet("net", enable, port), advice},
		"exposed by default": {onNet("net", port), advice},
		"other spelling":     {onNet("net", "Traefik.Enable=1", "traefik.swarm.lbswarm=false"), advice},
		"only ingress":       {published, advice},
		"one replica":        {single, advice + ", and for one replica the update order start-first"},
		"start-first":        {startFirst, advice},
		"own router too":     {onNet("net", port, "traefik.http.routers.a.service=api@internal", "traefik.http.routers.b.rule=Host(`b`)"), advice},
		"caddy":              {onNet("net", "caddy_0.reverse_proxy={{upstreams 80}}"), strings.NewReplacer("Traefik", "caddy-docker-proxy", "20s", "35s").Replace(advice)},
		"caddy by the VIP":   {onNet("net", "caddy.reverse_proxy=db:80"), ""},
		"no proxy":           {onNet("net"), ""},
		"disabled":           {onNet("net", "traefik.enable=false", port), ""},
		"by the VIP":         {onNet("net", enable, "traefik.swarm.LBSwarm=true"), ""},
		"by the VIP, v2":     {onNet("net", enable, "traefik.docker.lbswarm=true"), ""},
		"by a URL":           {onNet("net", enable, "traefik.http.services.db.loadbalancer.server.url=http://db"), ""},
		"dashboard":          {onNet("net", enable, port, "traefik.http.routers.a.service=api@internal", "traefik.http.routers.a.rule=Host(`a`)"), ""},
		"host's network":     {onNet(HostNetwork, enable), ""},
		"no network":         {labelled(enable), ""},
		"job":                {job, ""},
		"has the label":      {onNet("net", enable, "ovnd.drain-delay=20s"), ""},
		"silenced":           {onNet("net", enable, "ovnd.drain-delay=0s"), ""},
	} {
		ctl := swarmOfManager(enforcingNode("n1"))
		s, got, err := submit(t, ctl, Request{Spec: tt.spec})
		if got != tt.want || err != nil {
			t.Errorf("%s: %q, %v; want %q", name, got, err, tt.want)
			continue
		}
		if _, got, _ := submit(t, ctl, Request{Spec: tt.spec, Current: &swarmapi.Service{Spec: *s}}); got != "" {
			t.Errorf("%s: an update repeats %q", name, got)
		}
		tt.spec.TaskTemplate.ForceUpdate++
		if _, got, _ := submit(t, ctl, Request{Spec: tt.spec, Current: &swarmapi.Service{Spec: *s}}); got != tt.want {
			t.Errorf("%s: an update of the tasks says %q", name, got)
		}
	}
	ctl := swarmOfManager(enforcingNode("n1"))
	for _, before := range []swarm.ServiceSpec{onNet("net"), onNet("net", enable, "ovnd.drain-delay=20s")} {
		s, _, _ := submit(t, ctl, Request{Spec: before})
		if _, got, _ := submit(t, ctl, Request{Spec: onNet("net", enable), Current: &swarmapi.Service{Spec: *s}}); got != advice {
			t.Errorf("after %v: %q", before.Labels, got)
		}
	}
}

func TestDrainDelayWarnings(t *testing.T) {
	const label = "ovnd.drain-delay=20s"
	job, sidecar := labelled(label), labelled(label)
	job.Mode = swarm.ServiceMode{GlobalJob: &swarm.GlobalJob{}}
	sidecar.TaskTemplate.ContainerSpec.Image = sidecarImage
	for _, tt := range []struct {
		manager *swarmapi.Node
		spec    swarm.ServiceSpec
		want    string
	}{
		{dockerNode("n1"), labelled(label), "tasks on node n1 stop without the wait of label ovnd.drain-delay"},
		{dockerNode("n1"), labelled(label), "demote the managers"},
		{enforcingNode("n1"), job, "no effect on jobs"},
		{enforcingNode("n1"), sidecar, "--stop-delay 20s"},
	} {
		if _, got, err := submit(t, swarmOfManager(tt.manager), Request{Spec: tt.spec}); !strings.Contains(got, tt.want) || err != nil {
			t.Errorf("%q, %v; want %q", got, err, tt.want)
		}
	}
	if _, _, err := submit(t, swarmOfManager(enforcingNode("n1")), Request{Spec: labelled("ovnd.drain-delay=20")}); err == nil {
		t.Error("a delay without a unit is accepted")
	}
}
