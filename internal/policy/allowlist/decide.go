package allowlist

import (
	"cmp"
	"net/netip"

	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/policy"
)

// This file has all decisions. Enforcement, audits, the flow log and "ovnd check" only use them.

// A nameFinder is as [flowlog.Lookups.Find].
type nameFinder func(addr netip.Addr, match func(name string) bool) string

// decideQuestion decides about a DNS question. expanded is the name in the search domain that has answered, or empty.
// The list may have either name.
func (l *list) decideQuestion(name, expanded string) flowlog.Decision {
	host := policy.NameOrUnnamed(name)
	listed := l != nil && l.allows(policy.Need{Host: host})
	if expanded != "" && !listed {
		host = policy.NameOrUnnamed(expanded)
	}
	return flowlog.Decision{Made: true, Host: host, LacksHost: !l.allows(policy.Need{Host: host})}
}

// decide decides about a flow. tlsName is empty if it has none so far.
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

// needOfAddress returns the need by which the list opens an address: a name that has led there, or the address
// itself. If it opens none, the result is the best one to add: the likely name, the newest name, or the address.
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
