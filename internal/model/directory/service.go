package directory

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/encap"
)

// A Service is a service on one network. It is part of a snapshot, and immutable.
type Service struct {
	ID, Name string
	VIP      netip.Addr // virtual address on this network; invalid in mode dnsrr
	Way      Way        // how connections to VIP are carried
	Aliases  []string   // further names of the service, sorted
	// Ports are the ports published in ingress mode, sorted by published port and
	// protocol, without duplicates. Only the service on the ingress network has them.
	// During an update a backend may have another target for the same published port;
	// see [Endpoint.Target].
	Ports []Port

	Backends []*Endpoint // accept new connections; sorted by Addr
	Draining []*Endpoint // keep only their existing connections; sorted by Addr
	Starting []*Endpoint // tasks for which [Endpoint.AwaitsListener] is true; sorted by Addr

	claimedVIP netip.Addr // VIP in its endpoints' records; another service may get it, see Builder.assignVIP
}

// Candidates returns the endpoints on which a load balancer may try a TCP connection, sorted by Addr: the backends, and
// the starting tasks. The caller must not change the slice.
func (s *Service) Candidates() []*Endpoint {
	if len(s.Starting) == 0 || s.isReplaced() {
		return s.Backends
	}
	all := slices.Concat(s.Backends, s.Starting)
	slices.SortFunc(all, compareAddrs)
	return all
}

// AwaitsListener reports whether a task is pending only until its node has seen it listen. That news takes time to reach
// the load balancers, so they try the task if no backend accepts a connection. The task refuses it until it listens.
func (ep *Endpoint) AwaitsListener() bool {
	return ep.Pending && !ep.Disabled && ep.PendingProtocols.Has(TCP)
}

func compareAddrs(a, b *Endpoint) int { return a.Addr.Compare(b.Addr) }

// A service with one of these aliases has the names of Compose. `ovnd test` adds them.
const (
	// AliasEarly makes the service's names lead to its starting tasks while none is ready.
	AliasEarly = "early.ovnd"
	// AliasSingle makes them lead to its task, and not to its VIP, while it has only one.
	AliasSingle = "single.ovnd"
)

// AliasTestCommand is a name of the command of `ovnd test` alone. That command leaves its other names to any
// container that has them too.
const AliasTestCommand = "command.ovnd"

// IsTestCommand reports whether the endpoint is one of the command of `ovnd test`.
func (ep *Endpoint) IsTestCommand() bool { return slices.Contains(ep.TaskAliases, AliasTestCommand) }

// A Protocol is the transport protocol of a published port. The numbers are those in
// libnetwork's and SwarmKit's records.
type Protocol uint8

// The protocols of published ports.
const (
	TCP Protocol = iota
	UDP
	SCTP
)

// Protocols is a set of protocols. Gossip carries its bits.
type Protocols uint32

// Only returns the set with one protocol.
func Only(p Protocol) Protocols { return 1 << p }

// Has reports whether the set contains p.
func (s Protocols) Has(p Protocol) bool { return s&Only(p) != 0 }

// String returns "tcp", "udp" or "sctp".
func (p Protocol) String() string {
	switch p {
	case TCP:
		return "tcp"
	case UDP:
		return "udp"
	case SCTP:
		return "sctp"
	}
	return fmt.Sprintf("protocol %d", uint8(p))
}

// Number returns the protocol's number in the IP header.
func (p Protocol) Number() uint8 {
	const sctp = 132
	switch p {
	case TCP:
		return encap.ProtocolTCP
	case UDP:
		return encap.ProtocolUDP
	}
	return sctp
}

// A Port is a published port of a service.
type Port struct {
	Name      string
	Protocol  Protocol
	Target    uint16 // port on which the tasks listen
	Published uint16 // port on the nodes
}

// Limits of the ports that one service publishes in ingress mode.
const (
	MaxPorts = 1 << 14
	// MaxLegacyPorts is the limit of releases up to 0.10. They reject the endpoints of a larger service.
	MaxLegacyPorts = 1 << 10
)

// Services returns the services of a network's endpoints by ID, and those with a VIP
// also by VIP. Load balancers belong to no service, and pending endpoints only if they
// await a listener. [Builder] does the same incrementally.
//
// While an update replaces the endpoints of a service one by one, their records may
// contradict each other. Then all nodes use the record of the endpoint with the
// smallest address among those that accept new connections. Aliases and published ports
// are collected from all endpoints that accept new connections, or are starting. If two services claim
// the same VIP, the one with the smaller ID gets it. An endpoint's address is never
// used as a VIP.
func Services(endpoints Map[netip.Addr, *Endpoint]) (byID Map[string, *Service], byVIP Map[netip.Addr, *Service]) {
	b := NewBuilder(endpoints.Len())
	for _, ep := range endpoints.All() {
		b.Set(ep)
	}
	b.updateServices()
	return b.services.Map(), b.vips.Map()
}

// fillIn derives the service's fields, and the VIP that it claims, from the endpoints.
func (s *Service) fillIn(endpoints *Editor[netip.Addr, *Endpoint]) {
	for _, list := range s.members() {
		slices.SortFunc(list, compareAddrs)
	}
	says := s.Backends
	if len(says) == 0 {
		says = s.Draining
	}
	if len(s.Starting) > 0 { // an update may add a port
		says = slices.Concat(says, s.Starting)
	}
	s.Name, s.Way = says[0].ServiceName, says[0].Way
	for i, ep := range says {
		s.Aliases = append(s.Aliases, ep.Aliases...)
		if i == 0 || !slices.Equal(ep.Ports, says[0].Ports) {
			s.Ports = append(s.Ports, ep.Ports...)
		}
	}
	slices.Sort(s.Aliases)
	s.Aliases = slices.Compact(s.Aliases)
	SortPorts(s.Ports)
	s.Ports = slices.CompactFunc(s.Ports, func(a, b Port) bool { return comparePorts(a, b) == 0 })

	// The VIP stays while a draining endpoint has it in its record: connections still
	// use it.
	for _, list := range s.members() {
		for _, ep := range list {
			if _, taken := endpoints.Get(ep.VIP); ep.VIP.IsValid() && !taken {
				s.claimedVIP = ep.VIP
				return
			}
		}
	}
}

// members returns the lists of the service's endpoints. The record of an earlier one counts more.
func (s *Service) members() [3][]*Endpoint {
	return [...][]*Endpoint{s.Backends, s.Draining, s.Starting}
}

// isReplaced reports whether an endpoint has taken the place of the service's tasks.
func (s *Service) isReplaced() bool {
	return slices.ContainsFunc(s.Backends, func(ep *Endpoint) bool { return ep.Replaces })
}

// drainReplaced makes the tasks drain if an endpoint has taken their place.
func (s *Service) drainReplaced() {
	if s.isReplaced() {
		move(&s.Backends, &s.Draining, func(ep *Endpoint) bool { return !ep.Replaces })
	}
}

// takeBackReplaced undoes drainReplaced.
func (s *Service) takeBackReplaced() {
	move(&s.Draining, &s.Backends, func(ep *Endpoint) bool { return !ep.Disabled })
}

// move moves the selected endpoints from one list to the end of another.
func move(from, to *[]*Endpoint, selected func(*Endpoint) bool) {
	*from = slices.DeleteFunc(*from, func(ep *Endpoint) bool {
		if !selected(ep) {
			return false
		}
		*to = append(*to, ep)
		return true
	})
}

// namedVIPs returns the virtual addresses in the records of the service's endpoints,
// sorted and without duplicates. s may be nil.
func (s *Service) namedVIPs() (vips []netip.Addr) {
	if s == nil {
		return nil
	}
	for _, list := range s.members() {
		for _, ep := range list {
			repeated := len(vips) != 0 && ep.VIP == vips[len(vips)-1]
			if ep.VIP.IsValid() && !repeated {
				vips = append(vips, ep.VIP)
			}
		}
	}
	slices.SortFunc(vips, netip.Addr.Compare)
	return slices.Compact(vips)
}

// SortPorts sorts ports by published port and protocol. Equal ones keep their order.
func SortPorts(ports []Port) { slices.SortStableFunc(ports, comparePorts) }

// comparePorts orders ports by published port and protocol.
func comparePorts(a, b Port) int {
	return cmp.Or(cmp.Compare(a.Published, b.Published), cmp.Compare(a.Protocol, b.Protocol))
}

// Target returns the port on which the endpoint listens for the published port p. ok
// is false if it does not publish p. It is fastest after [SortPorts].
func (ep *Endpoint) Target(p Port) (target uint16, ok bool) {
	if i, found := slices.BinarySearchFunc(ep.Ports, p, comparePorts); found {
		return ep.Ports[i].Target, true
	}
	for _, own := range ep.Ports {
		if comparePorts(own, p) == 0 {
			return own.Target, true
		}
	}
	return 0, false
}

// SortedServices returns the services of the network, sorted by name.
func (s *Snapshot) SortedServices() []*Service {
	return slices.SortedFunc(s.Services.Values(), func(a, b *Service) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID))
	})
}
