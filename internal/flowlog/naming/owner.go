// Package naming gives the ends of flows the names that they have at that time.
//
//	owner.go   the owner of a port, and the DNS names that it has looked up
//	port.go    the other end, by the network's directory
//	probes.go  the connections of "ovnd check"
package naming

import (
	"net/netip"
	"sync"

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"github.com/ovnd/ovnd/internal/flowlog"
	"github.com/ovnd/ovnd/internal/model/policy"
)

const (
	// maxLookups limits the addresses whose names an owner remembers.
	maxLookups = 4096
	// maxName is the length of a DNS name, in bytes. Escapes can make its text longer.
	maxName = 253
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

	mu      sync.Mutex
	lookups *simplelru.LRU[netip.Addr, string] // nil before the first
}

// LookedUp records the answer to a DNS question for addresses. Without any the name did not resolve.
func (o *Owner) LookedUp(log *flowlog.Log, name string, addrs []netip.Addr) {
	if len(addrs) == 0 {
		log.Dialed(o.EdgeTo(name, 0, 0), flowlog.NoName)
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.lookups == nil {
		o.lookups, _ = simplelru.NewLRU[netip.Addr, string](maxLookups, nil) // it fails only for size 0
	}
	for _, addr := range addrs {
		o.lookups.Add(addr, name)
	}
}

// EdgeTo returns the edge from the owner to a name or address outside.
func (o *Owner) EdgeTo(name string, protocol uint8, port uint16) flowlog.Edge {
	return flowlog.Edge{From: o.Identity().Party, To: flowlog.Party{Name: name[:min(len(name), maxName)]}, Protocol: protocol, Port: port}
}

// nameOf returns the name that has last led the owner to an address, or else the address.
func (o *Owner) nameOf(addr netip.Addr) string {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.lookups != nil {
		if name, ok := o.lookups.Get(addr); ok {
			return name
		}
	}
	return addr.String()
}
