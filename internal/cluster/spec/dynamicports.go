package spec

import (
	"math/rand/v2"
	"os"
	"slices"

	"github.com/moby/moby/api/types/network"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/tcp/listeners"
)

// The range from which SwarmKit's allocator chooses published ports.
const (
	firstDynamicPort = 30000
	lastDynamicPort  = 32767
)

// chooseDynamicPorts sets the published ports that the user has left open, if SwarmKit might choose one that
// another program uses on this machine. current is the service that gets the ports, or nil for a new one.
func chooseDynamicPorts(sw *Swarm, e *swarmapi.EndpointSpec, current *swarmapi.Service) error {
	isOpen := func(p *swarmapi.PortConfig) bool {
		return p.PublishMode == swarmapi.PublishModeIngress && p.PublishedPort == 0
	}
	if e == nil || !slices.ContainsFunc(e.Ports, isOpen) {
		return nil
	}
	services, err := sw.Services()
	if err != nil {
		return err
	}
	taken := make(map[portKey]bool)
	take := func(ports []*swarmapi.PortConfig) {
		for _, p := range ports {
			taken[portKey{p.PublishedPort, p.Protocol}] = true
		}
	}
	for _, s := range services {
		take(publishedPorts(s))
	}
	foreign := slices.DeleteFunc(boundDynamicPorts(), func(p portKey) bool { return taken[p] })
	for _, p := range foreign {
		taken[p] = true
	}
	take(e.Ports)
	for _, p := range e.Ports {
		if !isOpen(p) {
			continue
		}
		had, inSpec := formerPort(current, p, e.Ports)
		switch {
		case had != 0 && !inSpec && len(current.Endpoint.Ports) == len(e.Ports): // SwarmKit keeps it
		case had != 0 && inSpec:
			p.PublishedPort = had
		case slices.ContainsFunc(foreign, func(f portKey) bool { return f.protocol == p.Protocol }):
			p.PublishedPort = freeDynamicPort(taken, p.Protocol)
			take(e.Ports)
		}
	}
	return nil
}

// formerPort returns the dynamic port at which a service publishes the target of p, unless others have
// it now; otherwise 0. inSpec reports that the service's spec names it, so that SwarmKit may not keep it.
func formerPort(current *swarmapi.Service, p *swarmapi.PortConfig, others []*swarmapi.PortConfig) (port uint32, inSpec bool) {
	if current == nil || current.Endpoint == nil || current.Spec.Endpoint == nil {
		return 0, false
	}
	for _, had := range current.Endpoint.Ports {
		isSame := func(o *swarmapi.PortConfig) bool {
			return o.Protocol == had.Protocol && o.PublishedPort == had.PublishedPort
		}
		sameTarget := had.PublishMode == p.PublishMode && had.Protocol == p.Protocol && had.TargetPort == p.TargetPort
		if sameTarget && isDynamic(had.PublishedPort) && !slices.ContainsFunc(others, isSame) {
			return had.PublishedPort, slices.ContainsFunc(current.Spec.Endpoint.Ports, isSame)
		}
	}
	return 0, false
}

func isDynamic(port uint32) bool { return firstDynamicPort <= port && port <= lastDynamicPort }

// freeDynamicPort returns a port that is not taken, or 0 if there is none. It begins at random, so that two
// requests at the same time choose different ones.
func freeDynamicPort(taken map[portKey]bool, protocol swarmapi.PortConfig_Protocol) uint32 {
	const count = lastDynamicPort - firstDynamicPort + 1
	start := rand.Uint32N(count)
	for i := range uint32(count) {
		if port := firstDynamicPort + (start+i)%count; !taken[portKey{port, protocol}] {
			return port
		}
	}
	return 0
}

// boundDynamicPorts returns the ports of SwarmKit's range that sockets of this machine have.
func boundDynamicPorts() (ports []portKey) {
	sockets, _ := listeners.InNamespace(os.Getpid()) // without /proc SwarmKit chooses
	for _, s := range sockets {
		if port := uint32(s.Addr.Port()); isDynamic(port) {
			ports = append(ports, portKey{port, protocolToAPI(network.IPProtocol(s.Protocol))})
		}
	}
	return ports
}
