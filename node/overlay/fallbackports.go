package overlay

import (
	"net/netip"
	"os"
	"sync"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/model/fallback"
	"github.com/ovnd/ovnd/internal/proxy/listeners"
)

// FallbackPorts returns this node's fallback ports, and the ports that they have to avoid.
func (o *Overlay) FallbackPorts() fallback.Machine {
	m := o.HostPorts.Fallbacks()
	foreign := sync.OnceValue(func() map[fallback.Port]bool {
		if o.Swarm == nil { // a guest publishes nothing
			return nil
		}
		addrs, _ := o.publishAddrs()
		bound := boundAt(addrs[0])
		// The node may have opened a port since m was read.
		for _, own := range []fallback.Machine{m, o.HostPorts.Fallbacks()} {
			for _, c := range own.Claims {
				delete(bound, fallback.Port{Number: c.At, Protocol: c.Port.Protocol})
			}
			for port := range own.Wanted {
				delete(bound, port)
			}
		}
		return bound
	})
	m.IsForeign = func(p fallback.Port) bool { return foreign()[p] }
	return m
}

// boundAt returns the ports that are in use at an address of the machine.
func boundAt(addr netip.Addr) map[fallback.Port]bool {
	bound := make(map[fallback.Port]bool)
	sockets, _ := listeners.InNamespace(os.Getpid()) // without /proc none is known
	for _, s := range sockets {
		if at := s.Addr.Addr(); at == addr || at.IsUnspecified() || addr.IsUnspecified() {
			port := fallback.Port{Number: s.Addr.Port(), Protocol: directory.TCP}
			if s.Protocol == directory.UDP.String() {
				port.Protocol = directory.UDP
			}
			bound[port] = true
		}
	}
	return bound
}
