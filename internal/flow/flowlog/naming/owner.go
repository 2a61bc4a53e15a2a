// Package naming gives the ends of flows the names that they have at that time.
//
//	owner.go   the owner of a port
//	lookups.go the DNS answers that it has got
//	port.go    the other end, by the network's directory
//	probes.go  the connections of "ovnd check"
package naming

import (
	"net/netip"

	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/model/lookup"
	"github.com/ovnd/ovnd/internal/policy"
)

// An Identity has the names of an owner in the log and in rules.
type Identity struct {
	flowlog.Party
	Source string // as in [flowlog.Edge]
}

// OfService returns the identity of a service's tasks.
func OfService(name string) Identity {
	return Identity{flowlog.Party{Kind: flowlog.Service, Name: name}, policy.SourceOfService(name)}
}

// OfContainer returns the identity of a container or a command.
func OfContainer(name string) Identity {
	return Identity{flowlog.Party{Kind: flowlog.Container, Name: name}, policy.SourceNodes}
}

// OfComposeContainer is [OfContainer] for a container that may belong to a service of Compose.
func OfComposeContainer(name string, s directory.ComposeService) Identity {
	id := OfContainer(name)
	if s.IsValid() {
		id.Party = flowlog.ComposeContainer(name, s.Project, s.Service)
	}
	return id
}

// OfNode returns the identity of a node's proxies.
func OfNode(hostname string) Identity {
	return Identity{flowlog.Party{Kind: flowlog.Node, Name: hostname}, policy.SourceNodes}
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
	Decide func(protocol uint8, to netip.AddrPort) (name string, d flowlog.Decision)
}

// EdgeTo returns the edge from the owner to a name or address outside.
func (o *Owner) EdgeTo(name string, protocol uint8, port uint16) flowlog.Edge {
	return flowlog.Edge{From: o.Identity().Party, To: flowlog.Party{Name: name[:min(len(name), lookup.MaxNameLen)]}, Protocol: protocol, Port: port}
}
