package netstack

import (
	"maps"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// IsFallback reports whether a fallback port is open at the number that p publishes.
func (t *HostPorts) IsFallback(p directory.Port) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.fallbackPorts[keyOf(p)] != nil
}

// Fallbacks returns the open fallback ports and the published ports. The result has no IsForeign.
// Each [PortForward] must have a Task.
func (t *HostPorts) Fallbacks() directory.FallbackMachine {
	t.mu.Lock()
	m := directory.FallbackMachine{Wanted: portSet(t.wanted), OfContainers: portSet(t.reserved)}
	open := slices.Collect(maps.Values(t.fallbackPorts))
	t.mu.Unlock()
	for _, h := range open { // without the mutex, because an ingress takes its own first
		m.Claims = append(m.Claims, directory.PortClaim{Owner: h.publisher(), Port: keyOf(h.port).port(), At: h.number})
	}
	for _, value := range t.listening.Range { // a container does not reserve the port that it gets from a range
		if h := value.(*hostPort); h.sandbox != nil && h.publisher().IsContainer {
			m.OfContainers[keyOf(h.port).port()] = true
		}
	}
	return m
}

func (k portKey) port() directory.FallbackPort {
	return directory.FallbackPort{Number: k.published, Protocol: k.protocol}
}

func portSet(counts map[portKey]int) map[directory.FallbackPort]bool {
	set := make(map[directory.FallbackPort]bool, len(counts))
	for key := range counts {
		set[key.port()] = true
	}
	return set
}

// publisher returns the service or container behind a port.
func (h *hostPort) publisher() directory.PortOwner {
	switch party, _ := h.server(); party.Kind {
	case flowlog.Service:
		return directory.PortOwner{Name: party.Name}
	case flowlog.Container:
		name, _, _ := strings.Cut(party.Name, "/") // see flowlog.ComposeContainer
		return directory.PortOwner{Name: name, IsContainer: true}
	default:
		return directory.PortOwner{}
	}
}
