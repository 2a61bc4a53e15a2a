package allowlist

import (
	"cmp"
	"net/netip"

	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/policy"
)

// This file makes all decisions. Enforcement, audits, the flow log and "ovnd check" only use the results.

// A nameFinder returns a name that has resolved to addr and that match accepts, like [flowlog.Lookups.Find].
type nameFinder func(addr netip.Addr, match func(name string) bool) string

// decideQuestion decides whether the list allows a DNS query. expanded is the name with the search domain that gave the
// answer, or empty. It is enough if the list has one of the two names.
func (l *list) decideQuestion(name, expanded string) flowlog.Decision {
	host := policy.NameOrUnnamed(name)
	listed := l != nil && l.allows(policy.Need{Host: host})
	if expanded != "" && !listed {
		host = policy.NameOrUnnamed(expanded)
	}
	return flowlog.Decision{Made: true, Host: host, LacksHost: !l.allows(policy.Need{Host: host})}
}

// decide decides whether the list allows a flow. tlsName is empty if the flow has shown no TLS server name yet.
func (l *list) decide(find nameFinder, protocol uint8, to netip.AddrPort, tlsName string) flowlog.Decision {
	need := l.needOfAddress(find, protocol, to, tlsName)
	return flowlog.Decision{
		Made: true, Host: need.Host, Private: need.Private, TLSName: tlsName,
		LacksHost:    !l.allows(need),
		LacksTLSName: tlsName != "" && !l.allows(policy.Need{Host: tlsName, Protocol: protocol, Port: to.Port()}),
	}
}

// decide decides about a flow at the gateway, where the list may also name its destination by an alias.
func (g *Guard) decide(l *list, protocol uint8, to netip.AddrPort, tlsName string) flowlog.Decision {
	d, on := l.decide(g.findName, protocol, to, tlsName), g.port.Load()
	if !d.LacksHost || on == nil || on.table.Aliases == nil {
		return d
	}
	for _, alias := range on.table.Aliases(on.addr, protocol, to) {
		if other := l.decide(g.findName, protocol, netip.AddrPortFrom(alias, to.Port()), tlsName); !other.LacksHost {
			return other
		}
	}
	return d
}

// needOfAddress returns the need through which the list allows an address: a name that has resolved to the address, or the
// address itself. If the list allows neither, the result is the best entry to add. In order of preference, that is the
// name likely, the newest name, or the address.
func (l *list) needOfAddress(find nameFinder, protocol uint8, to netip.AddrPort, likely string) policy.Need {
	addr := to.Addr()
	byAddress := policy.Need{Host: addr.String(), Protocol: protocol, Port: to.Port()}
	byName := func(name string) policy.Need {
		return policy.Need{Host: name, Protocol: protocol, Port: to.Port(), Private: policy.IsPrivate(addr)}
	}
	var name string
	if l != nil {
		name = find(addr, func(name string) bool { return policy.IsHostName(name) && l.allows(byName(name)) })
		if name == "" && l.allows(byAddress) {
			return byAddress
		}
	}
	if name == "" {
		name = cmp.Or(find(addr, func(name string) bool { return name == likely }), find(addr, policy.IsHostName))
	}
	if name == "" {
		return byAddress
	}
	return byName(name)
}
