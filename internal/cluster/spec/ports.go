package spec

import (
	"slices"

	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// A portKey identifies a published port of the swarm.
type portKey struct {
	number   uint32
	protocol swarmapi.PortConfig_Protocol
}

func specPorts(s *swarmapi.ServiceSpec) []*swarmapi.PortConfig {
	if s.Endpoint == nil {
		return nil
	}
	return s.Endpoint.Ports
}

// publishedPorts returns the ports that a service publishes, including ports that the
// allocator chose.
func publishedPorts(s *swarmapi.Service) []*swarmapi.PortConfig {
	if s.Endpoint == nil {
		return specPorts(&s.Spec)
	}
	return slices.Concat(specPorts(&s.Spec), s.Endpoint.Ports)
}

// checkPublished refuses ports that the swarm's nodes cannot publish. It leaves errors
// that SwarmKit detects to SwarmKit, because users know its messages.
func (m *Manager) checkPublished(sw *Swarm, e *swarmapi.EndpointSpec) error {
	if e == nil || e.Mode == swarmapi.ResolutionModeDNSRoundRobin && hasIngressPort(e.Ports) {
		return nil
	}
	ports, err := freshPorts(sw, e.Ports)
	if err != nil || len(ports) == 0 {
		return err
	}
	var ingress []directory.Port
	for _, p := range ports {
		if p.PublishMode == swarmapi.PublishModeIngress {
			ingress = append(ingress, portFromAPI(p))
		}
	}
	if len(ingress) == 0 {
		return nil
	}
	if err := m.CheckPorts(ingress); err != nil {
		return errdefs.InvalidParameter(err)
	}
	return nil
}

func hasIngressPort(ports []*swarmapi.PortConfig) bool {
	return slices.ContainsFunc(ports, func(p *swarmapi.PortConfig) bool { return p.PublishMode == swarmapi.PublishModeIngress })
}

// freshPorts returns the given ports that no service publishes yet. One in host mode is open
// because of the service's own task, and SwarmKit refuses it to other services. It omits
// ports whose number the allocator will choose.
func freshPorts(sw *Swarm, ports []*swarmapi.PortConfig) ([]*swarmapi.PortConfig, error) {
	wanted := make(map[portKey]*swarmapi.PortConfig)
	for _, p := range ports {
		if p.PublishedPort != 0 {
			wanted[portKey{p.PublishedPort, p.Protocol}] = p
		}
	}
	if len(wanted) == 0 {
		return nil, nil
	}
	services, err := sw.Services()
	if err != nil {
		return nil, err
	}
	for _, s := range services {
		for _, p := range publishedPorts(s) {
			delete(wanted, portKey{p.PublishedPort, p.Protocol})
		}
	}
	fresh := make([]*swarmapi.PortConfig, 0, len(wanted))
	for _, p := range ports {
		if _, ok := wanted[portKey{p.PublishedPort, p.Protocol}]; ok {
			fresh = append(fresh, p)
		}
	}
	return fresh, nil
}
