package spec

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/model"
)

func withHostIP(key, value string, mode swarmapi.PortConfig_PublishMode) *swarmapi.ServiceSpec {
	return &swarmapi.ServiceSpec{
		Task:     swarmapi.TaskSpec{Runtime: &swarmapi.TaskSpec_Container{Container: &swarmapi.ContainerSpec{Labels: map[string]string{key: value}}}},
		Endpoint: &swarmapi.EndpointSpec{Ports: []*swarmapi.PortConfig{{TargetPort: 80, PublishedPort: 9090, PublishMode: mode}}},
	}
}

// An address for a port has its effect, or is refused.
func TestHostIPs(t *testing.T) {
	for _, c := range []struct {
		key, value string
		mode       swarmapi.PortConfig_PublishMode
		want       string
	}{
		{"ovnd.host-ip.9090", "127.0.0.1, [::1],127.0.0.1", swarmapi.PublishModeHost, "[127.0.0.1 ::1]"},
		{"ovnd.host-ip.9090", "localhost", swarmapi.PublishModeHost, "is not an IP address"},
		{"ovnd.host-ip.9090", "", swarmapi.PublishModeHost, "is not an IP address"},
		{"ovnd.host-ip.9090", "127.0.0.1", swarmapi.PublishModeIngress, "no such port in host mode"},
		{"ovnd.host-ip.9090/udp", "127.0.0.1", swarmapi.PublishModeHost, "no such port in host mode"},
		{"ovnd.host-ip.80", "127.0.0.1", swarmapi.PublishModeHost, "no such port in host mode"},
	} {
		s := withHostIP(c.key, c.value, c.mode)
		addrs, _ := hostIPs(s.Endpoint.Ports[0], s.Task.GetContainer().Labels)
		got := fmt.Sprint(addrs)
		if err := checkHostIPs(s); err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("%s=%s in mode %s: %s, want %s", c.key, c.value, c.mode, got, c.want)
		}
	}
}

// Nodes that would open the port at all addresses get no such task.
func TestHostIPsConstrain(t *testing.T) {
	s := withHostIP("ovnd.host-ip.9090", "127.0.0.1", swarmapi.PublishModeHost)
	constrain(s, nil)
	constrain(s, nil)
	if got := s.Task.Placement.Constraints; !slices.Equal(got, []string{model.ConstraintHostIP}) {
		t.Errorf("constraints: %q", got)
	}
	next := s.Copy()
	next.Task.GetContainer().Labels = nil
	if constrain(next, &swarmapi.Service{Spec: *s}); len(next.Task.Placement.Constraints) > 0 {
		t.Errorf("without the label: %q", next.Task.Placement.Constraints)
	}
}
