package spec

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/cluster/internal/nodeinfo"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// A portKey identifies a published port of the swarm.
type portKey struct {
	number   uint32
	protocol swarmapi.PortConfig_Protocol
}

// fallbackPorts determines the alternative ports ("fallback ports") at which nodes serve
// published ports that they may not bind.
type fallbackPorts struct {
	nodes     []*swarmapi.Node
	published map[portKey]bool // by services
}

// fallbackPorts returns the swarm's fallback ports, without the ports of the service replaced,
// which may be nil.
func (sw *Swarm) fallbackPorts(replaced *swarmapi.Service) (*fallbackPorts, error) {
	nodes, err := sw.Nodes()
	if err != nil {
		return nil, err
	}
	services, err := sw.Services()
	if err != nil {
		return nil, err
	}
	s := &fallbackPorts{nodes: nodes, published: make(map[portKey]bool)}
	for _, svc := range services {
		if replaced == nil || svc.ID != replaced.ID {
			s.publish(publishedPorts(svc))
		}
	}
	return s, nil
}

func (s *fallbackPorts) publish(ports []*swarmapi.PortConfig) {
	for _, p := range ports {
		s.published[portKey{p.PublishedPort, p.Protocol}] = true
	}
}

// lowest returns the lowest published port. A setting for a higher one would close it again.
func (s *fallbackPorts) lowest() uint32 {
	lowest := uint32(math.MaxUint16)
	for p := range s.published {
		if p.number != 0 {
			lowest = min(lowest, p.number)
		}
	}
	return lowest
}

// publishedPorts returns the ports that a service publishes, including ports that the
// allocator chose.
func publishedPorts(s *swarmapi.Service) (ports []*swarmapi.PortConfig) {
	if e := s.Spec.Endpoint; e != nil {
		ports = e.Ports
	}
	if e := s.Endpoint; e != nil {
		ports = slices.Concat(ports, e.Ports)
	}
	return ports
}

// of returns the fallback port for a published port, and the names of the nodes that may not
// bind the port itself. all reports whether every node is among them. If another
// program uses the fallback port on a node, the node takes the next one: `ovnd status` shows
// it.
func (s *fallbackPorts) of(p portKey) (port uint32, nodes []string, all bool) {
	able := 0
	for _, n := range s.nodes {
		if start, ok := portStart(n); ok && p.number < start {
			nodes = append(nodes, n.Description.Hostname)
		} else if nodeinfo.IsPresumedUp(n) {
			able++
		}
	}
	if len(nodes) == 0 || p.number == 0 || p.number > math.MaxUint16 {
		return 0, nil, false
	}
	for _, number := range directory.StandIns(uint16(p.number)) {
		if !s.published[portKey{uint32(number), p.protocol}] {
			return uint32(number), nodes, able == 0
		}
	}
	return 0, nil, false
}

// warnFallbackPorts returns a warning for each port for which nodes will use a fallback port.
// current is the service that gets the ports, or nil for a new one.
func warnFallbackPorts(sw *Swarm, service *swarmapi.ServiceSpec, current *swarmapi.Service) (warnings []string) {
	e := service.Endpoint
	if e == nil || len(e.Ports) == 0 {
		return nil
	}
	s, err := sw.fallbackPorts(current)
	if err != nil {
		return nil
	}
	s.publish(e.Ports)
	onCandidates := &fallbackPorts{nodes: Candidates(s.nodes, service.Task.Placement), published: s.published}
	for _, p := range e.Ports {
		opening := s
		if p.PublishMode == swarmapi.PublishModeHost {
			opening = onCandidates
		}
		port, nodes, all := opening.of(portKey{p.PublishedPort, p.Protocol})
		if port == 0 {
			continue
		}
		who := "node " + firstNames(nodes)
		if all && len(nodes) > 1 {
			who = "the nodes"
		}
		warnings = append(warnings, fmt.Sprintf("Port %d/%s answers at port %d: %s may not open ports below 1024",
			p.PublishedPort, directory.Protocol(p.Protocol), port, who))
	}
	if len(warnings) > 0 {
		warnings[len(warnings)-1] += fmt.Sprintf(". To change that: sudo sysctl net.ipv4.ip_unprivileged_port_start=%d", s.lowest())
	}
	return warnings
}

// ShowStandIns adds the fallback ports to the descriptions of services. A fallback port replaces
// the published port if no node may bind that.
func (sw *Swarm) ShowStandIns(services []swarm.Service) error {
	low := func(p swarm.PortConfig) bool {
		return p.PublishMode != swarm.PortConfigPublishModeHost && p.PublishedPort > 0 && p.PublishedPort < 1024
	}
	if !slices.ContainsFunc(services, func(s swarm.Service) bool { return slices.ContainsFunc(s.Endpoint.Ports, low) }) {
		return nil
	}
	known, err := sw.fallbackPorts(nil)
	if err != nil {
		return err
	}
	for i := range services {
		ports := make([]swarm.PortConfig, 0, len(services[i].Endpoint.Ports))
		for _, p := range services[i].Endpoint.Ports {
			port, _, all := uint32(0), []string(nil), false
			if low(p) {
				port, _, all = known.of(portKey{p.PublishedPort, protocolToAPI(p.Protocol)})
			}
			if port == 0 || !all {
				ports = append(ports, p)
			}
			if port != 0 {
				p.PublishedPort = port
				ports = append(ports, p)
			}
		}
		services[i].Endpoint.Ports = ports
	}
	return nil
}

func protocolToAPI(p network.IPProtocol) swarmapi.PortConfig_Protocol {
	return swarmapi.PortConfig_Protocol(swarmapi.PortConfig_Protocol_value[strings.ToUpper(string(p))])
}
