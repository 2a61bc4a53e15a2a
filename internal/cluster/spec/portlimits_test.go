package spec

import (
	"fmt"
	"strings"
	"testing"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/model"
)

func TestPortLimits(t *testing.T) {
	node := func(name string, files int, labels ...string) *swarmapi.Node {
		l := map[string]string{LabelUlimits: fmt.Sprint("nofile=", files), LabelOvnd: "true"}
		for i := 0; i < len(labels); i += 2 {
			l[labels[i]] = labels[i+1]
		}
		return &swarmapi.Node{ID: name, Description: &swarmapi.NodeDescription{Hostname: name, Engine: &swarmapi.EngineDescription{Labels: l}}}
	}
	service := func(count int, protocol swarmapi.PortConfig_Protocol, mode swarmapi.PortConfig_PublishMode, constraints ...string) *swarmapi.Service {
		s := &swarmapi.Service{ID: "id", Spec: swarmapi.ServiceSpec{Endpoint: new(swarmapi.EndpointSpec)}}
		s.Spec.Task.Placement = &swarmapi.Placement{Constraints: constraints}
		for range count {
			s.Spec.Endpoint.Ports = append(s.Spec.Endpoint.Ports, &swarmapi.PortConfig{Protocol: protocol, PublishMode: mode})
		}
		return s
	}
	const udp, tcp, mesh, host = swarmapi.ProtocolUDP, swarmapi.ProtocolTCP, swarmapi.PublishModeIngress, swarmapi.PublishModeHost
	small, large := node("small", 1024), node("large", 19097)
	type nodes = []*swarmapi.Node
	for what, tc := range map[string]struct {
		nodes                   nodes
		service, other, current *swarmapi.Service
		want                    string
		refused                 bool
	}{
		"enough files":       {nodes: nodes{large}, service: service(10000, udp, mesh)},
		"one file too few":   {nodes: nodes{node("a", 19096)}, service: service(10000, udp, mesh), want: "at least 19097", refused: true},
		"one small node":     {nodes: nodes{large, small}, service: service(10000, udp, mesh), want: "node small cannot open"},
		"tasks only there":   {nodes: nodes{large, small}, service: service(600, udp, mesh, "node.id==small"), want: "limit of 1024 open files", refused: true},
		"host mode, not it":  {nodes: nodes{large, small}, service: service(10000, udp, host, "node.id==large")},
		"host mode":          {nodes: nodes{small}, service: service(600, udp, host), want: "node small", refused: true},
		"TCP counts twice":   {nodes: nodes{small}, service: service(300, tcp, mesh), want: "600 sockets", refused: true},
		"each address":       {nodes: nodes{node("a", 1024, model.EngineLabelPublishAddrs, "3")}, service: service(200, udp, mesh), want: "600 sockets", refused: true},
		"all services":       {nodes: nodes{small}, service: service(300, udp, host), other: service(300, udp, mesh), want: "600 ports", refused: true},
		"replaces its ports": {nodes: nodes{small}, service: service(500, udp, mesh), current: service(400, udp, mesh)},
		"keeps its ports":    {nodes: nodes{small}, service: service(600, udp, mesh), current: service(600, udp, mesh), want: "node small"},
		"no limit helps":     {nodes: nodes{node("a", 1<<20)}, service: service(20000, tcp, host), want: "limit is 32768", refused: true},
		"it cannot read it":  {nodes: nodes{large, dockerNode("docker")}, service: service(1025, udp, mesh), want: "node docker cannot serve more than 1024", refused: true},
	} {
		var services []*swarmapi.Service
		for _, s := range []*swarmapi.Service{tc.other, tc.current} {
			if s != nil {
				services = append(services, s)
			}
		}
		sw := &Swarm{
			Nodes:    func() (nodes, error) { return tc.nodes, nil },
			Services: func() ([]*swarmapi.Service, error) { return services, nil },
		}
		warnings, _, err := checkPortLimits(sw, &tc.service.Spec, tc.current)
		got := strings.Join(warnings, "\n")
		if err != nil {
			got = err.Error()
		}
		if (err != nil) != tc.refused || (got == "") != (tc.want == "") || !strings.Contains(got, tc.want) {
			t.Errorf("%s: warnings %q, error %v; want %q, refused=%v", what, warnings, err, tc.want, tc.refused)
		}
	}
}
