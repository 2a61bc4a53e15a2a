package flowlog

import (
	"net/netip"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy"
)

// This file gives the ends of flows the names that they have at that time.
//
//	naming_owner.go    the owner of a port
//	naming_lookups.go  the DNS answers that the owner has received
//	naming_port.go     the other end, by the network's directory
//	naming_probes.go   the connections of "ovnd check"

// An Identity has the names of an owner in the log and in rules.
type Identity struct {
	Party
	Source string // as in [Edge]
}

// ServiceIdentity returns the identity of a service's tasks.
func ServiceIdentity(name string) Identity {
	return Identity{Party{Kind: Service, Name: name}, policy.SourceOfService(name)}
}

// ContainerIdentity returns the identity of a container or a command.
func ContainerIdentity(name string) Identity {
	return Identity{Party{Kind: Container, Name: name}, policy.SourceNodes}
}

// ComposeIdentity is [ContainerIdentity] for a container that may belong to a service of Compose.
func ComposeIdentity(name string, s directory.ComposeService) Identity {
	id := ContainerIdentity(name)
	if s.IsValid() {
		id.Party = ComposeContainer(name, s.Project, s.Service)
	}
	return id
}

// NodeIdentity returns the identity of a node's proxies.
func NodeIdentity(hostname string) Identity {
	return Identity{Party{Kind: Node, Name: hostname}, policy.SourceNodes}
}

// An Owner has ports of the switch: a task, a guest or a proxy. All methods are safe for concurrent use.
type Owner struct {
	// Identity must not block. It is called for each flow.
	Identity func() Identity
	// Forwards means that the owner opens connections only for clients that are counted elsewhere.
	Forwards bool
	Probes   *Probes // may be nil
	Lookups  Lookups
	// Decide returns the name and the decision for a new flow to the outside, and must not block. It is nil if the
	// owner has no guard.
	Decide func(protocol uint8, to netip.AddrPort) (name string, d Decision)
}

// EdgeTo returns the edge from the owner to a name or address outside.
func (o *Owner) EdgeTo(name string, protocol uint8, port uint16) Edge {
	return Edge{From: o.Identity().Party, To: Party{Name: name[:min(len(name), directory.MaxNameLen)]}, Protocol: protocol, Port: port}
}
