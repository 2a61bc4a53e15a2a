package policy

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// Outside returns the address ranges of rule r that do not lie within the service's networks. It returns nil if the
// subnets of those networks are unknown.
func (s *Service) Outside(r *Rule) []netip.Prefix {
	if s.Subnets == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(r.Prefixes), func(prefix netip.Prefix) bool {
		return slices.ContainsFunc(s.Subnets, func(subnet netip.Prefix) bool { return includes(subnet, prefix) })
	})
}

// includes reports whether outer has all addresses of inner.
func includes(outer, inner netip.Prefix) bool {
	return outer.Contains(inner.Addr()) && outer.Bits() <= inner.Bits()
}

// PublishedTo returns the only clients that the service's rules accept at a published port, or nil for all.
// target is the port of the tasks.
func (s *Service) PublishedTo(rules []Rule, protocol uint8, target uint16) (clients []netip.Prefix) {
	for i := range rules {
		switch r := &rules[i]; {
		case !r.Ports.Contains(protocol, target):
		case r.Any:
			return nil
		default:
			clients = append(clients, s.Outside(r)...)
		}
	}
	return clients
}

// CheckPublished returns an error if the rules for a published port's target leave it unclear who may use the port from
// outside. The error shows both ways to say it. A port that no rule covers is open.
func (s *Service) CheckPublished(rules []Rule, target Ports) error {
	var last, opening, limiting *Rule
	for i := range rules {
		r := &rules[i]
		if !r.Ports.Contains(target.Protocol, target.First) {
			continue
		}
		if last == nil || last.Ports != target {
			last = r
		}
		if r.Any || r.Outside {
			opening = r
		}
		if len(s.Outside(r)) > 0 {
			limiting = r
		}
	}
	switch {
	case opening != nil && limiting != nil:
		return fmt.Errorf("port %s is published, and its rules both let everybody in there and list outside addresses. "+
			"For those addresses only, write %s. For everybody, write %s", target, opening.withoutOutside(), s.withoutAddresses(*limiting))
	case last != nil && opening == nil && limiting == nil:
		open, closed := *last, *last
		open.Outside, closed.Prefixes = true, append(slices.Clip(last.Prefixes), netip.MustParsePrefix("127.0.0.1/32"))
		return fmt.Errorf("port %s is published, and label %s does not say who may use it from outside. For everybody, write %s. "+
			"Or list the clients' addresses, such as the nodes' own machines: %s", target, last.Key, &open, &closed)
	}
	return nil
}

// withoutOutside returns a rule that lets the same clients in on the service's networks, but does not open published ports.
func (r *Rule) withoutOutside() *Rule {
	inner := *r
	if r.Any {
		inner.Services, inner.Invitations, inner.Nodes = []string{servicePrefix + "*"}, []string{"*"}, true
	}
	inner.Any, inner.Outside = false, false
	return &inner
}

// withoutAddresses returns a rule without its outside addresses.
func (s *Service) withoutAddresses(r Rule) *Rule {
	outside := s.Outside(&r)
	r.Prefixes = slices.DeleteFunc(slices.Clone(r.Prefixes), func(prefix netip.Prefix) bool { return slices.Contains(outside, prefix) })
	return &r
}

// LimitsPublished reports whether a service's rules accept only some clients at a published port.
func (p *Policy) LimitsPublished(serviceID string, protocol uint8, target uint16) bool {
	if !p.HasRules(serviceID) {
		return false
	}
	s := p.services[serviceID]
	p.rulesOf(s) // it sets s.parsed
	return s.PublishedTo(s.parsed, protocol, target) != nil
}

// AllowsPublished reports whether a service accepts a client of a published port.
func (p *Policy) AllowsPublished(serviceID string, client netip.Addr, protocol uint8, target uint16) bool {
	return !p.HasRules(serviceID) || p.listsPublished(p.services[serviceID], client, protocol, target)
}

// WouldDenyPublished is like [Policy.WouldDeny] for a client of a published port.
func (p *Policy) WouldDenyPublished(service string, client netip.Addr, protocol uint8, target uint16) bool {
	s := p.byName[strings.ToLower(service)]
	return s != nil && len(s.Audited) > 0 && !p.listsPublished(s, client, protocol, target)
}

func (p *Policy) listsPublished(s *service, client netip.Addr, protocol uint8, target uint16) bool {
	p.rulesOf(s) // it sets s.parsed
	clients, addr := s.PublishedTo(s.parsed, protocol, target), client.Unmap().WithZone("")
	return clients == nil || slices.ContainsFunc(clients, func(prefix netip.Prefix) bool { return prefix.Contains(addr) })
}

// Guards reports whether a service's labels may make it refuse connections.
func Guards(labels map[string]string) bool {
	clients := label.ClientAddress.Of(labels)
	return len(Enforced(labels)) > 0 || clients == directory.ClientAddressProxy
}

// HeaderLabelApplies reports whether the service's current label decides if the tasks of a spec version get a PROXY
// header. Tasks of other versions run a server that was configured for another spec, so they keep their setting.
// specVersion is 0 if it is unknown. The label then applies.
func (s *Service) HeaderLabelApplies(specVersion uint64) bool {
	_, stays := slices.BinarySearch(s.SpecVersions, specVersion)
	return stays || specVersion == 0 || s.SpecVersions == nil
}

// IsGuarded reports whether a service has rules, or ports that expect the PROXY protocol.
func (p *Policy) IsGuarded(serviceID string) bool { return p.Service(serviceID).isGuarded() }

// TakesProxyHeader reports whether the local end of a flow expects the PROXY protocol. Any client of such a port could
// claim an address, so only published ports and the sources in the service's rules may reach it.
func (p *Policy) TakesProxyHeader(serviceID string, f firewall.Flow) bool {
	s := p.Service(serviceID)
	if s == nil || f.Protocol != encap.ProtocolTCP {
		return false
	}
	_, found := slices.BinarySearch(s.ProxyPorts, f.Local.Port())
	return found
}
