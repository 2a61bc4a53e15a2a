package overlay

import (
	"net/netip"
	"os"
	"sync"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/tcp/listeners"
)

// FallbackPorts returns this node's fallback ports, and the ports that they have to avoid.
func (o *Overlay) FallbackPorts() directory.FallbackMachine {
	m := o.HostPorts.Fallbacks()
	foreign := sync.OnceValue(func() map[directory.FallbackPort]bool {
		if o.Swarm == nil { // a guest publishes nothing
			return nil
		}
		addrs, _ := o.publishAddrs()
		bound := boundAt(addrs[0])
		// The node may have opened a port since m was read.
		for _, own := range []directory.FallbackMachine{m, o.HostPorts.Fallbacks()} {
			for _, c := range own.Claims {
				delete(bound, directory.FallbackPort{Number: c.At, Protocol: c.Port.Protocol})
			}
			for port := range own.Wanted {
				delete(bound, port)
			}
		}
		return bound
	})
	m.IsForeign = func(p directory.FallbackPort) bool { return foreign()[p] }
	return m
}

// boundAt returns the ports that are in use at an address of the machine.
func boundAt(addr netip.Addr) map[directory.FallbackPort]bool {
	bound := make(map[directory.FallbackPort]bool)
	sockets, _ := listeners.InNamespace(os.Getpid()) // without /proc none is known
	for _, s := range sockets {
		if at := s.Addr.Addr(); at == addr || at.IsUnspecified() || addr.IsUnspecified() {
			port := directory.FallbackPort{Number: s.Addr.Port(), Protocol: directory.TCP}
			if s.Protocol == directory.UDP.String() {
				port.Protocol = directory.UDP
			}
			bound[port] = true
		}
	}
	return bound
}
