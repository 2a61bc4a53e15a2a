package spec

import (
	"fmt"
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

// The managers tell the nodes the delay that a service's reverse proxy needs, and warn nobody.
func TestDefaultDrainDelay(t *testing.T) {
	const enable, port = "traefik.enable=true", "traefik.http.services.db.loadbalancer.server.port=80"
	const caddy = "caddy_0.reverse_proxy={{upstreams 80}}"
	for name, tt := range map[string]struct {
		labels []string
		want   string
	}{
		"enabled":            {[]string{enable, port}, "20s"},
		"exposed by default": {[]string{port}, "20s"},
		"other spelling":     {[]string{"Traefik.Enable=1", "traefik.swarm.lbswarm=false"}, "20s"},
		"own router too":     {[]string{port, "traefik.http.routers.a.service=api@internal", "traefik.http.routers.b.rule=Host(`b`)"}, "20s"},
		"caddy":              {[]string{caddy}, "35s"},
		"both":               {[]string{enable, caddy}, "35s"},
		"caddy by the VIP":   {[]string{"caddy.reverse_proxy=db:80"}, "0s"},
		"no proxy":           {nil, "0s"},
		"disabled":           {[]string{"traefik.enable=false", port}, "0s"},
		"by the VIP":         {[]string{enable, "traefik.swarm.LBSwarm=true"}, "0s"},
		"by the VIP, v2":     {[]string{enable, "traefik.docker.lbswarm=true"}, "0s"},
		"by a URL":           {[]string{enable, "traefik.http.services.db.loadbalancer.server.url=http://db"}, "0s"},
		"dashboard":          {[]string{enable, port, "traefik.http.routers.a.service=api@internal", "traefik.http.routers.a.rule=Host(`a`)"}, "0s"},
		"has the label":      {[]string{enable, "ovnd.drain-delay=3s"}, "<nil>"},
		"turned off":         {[]string{enable, "ovnd.drain-delay=0s"}, "<nil>"},
	} {
		s, warnings, err := submit(t, swarmOfManager(enforcingNode("n1")), Request{Spec: onNet("net", tt.labels...)})
		if warnings != "" || err != nil {
			t.Errorf("%s: %q, %v", name, warnings, err)
			continue
		}
		if got := fmt.Sprint(PolicyOf(&swarmapi.Service{Spec: *s}, nil).DefaultDrainDelay); got != tt.want {
			t.Errorf("%s: the default is %s, want %s", name, got, tt.want)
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
