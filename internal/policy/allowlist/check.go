package allowlist

import (
	"maps"
	"net/netip"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/policy"
)

// tlsPort is the port at which a check assumes that the task would send the name in a ClientHello.
const tlsPort = 443

// A Check is one run of "ovnd check" in a task. The addresses that its DNS queries return are allowed only until the check
// ends, so a check does not change the task's lookups. All methods are safe for concurrent use.
type Check struct {
	guard   *Guard
	lookups flowlog.Lookups
}

// NewCheck returns a check. The caller must call End.
func (g *Guard) NewCheck() *Check { return &Check{guard: g} }

// AsksFrom marks the DNS queries from one TCP port of the task as belonging to the check.
func (c *Check) AsksFrom(port uint16) {
	g := c.guard
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.checks == nil {
		g.checks = make(map[uint16]*Check)
	}
	g.checks[port] = c
}

// End discards the check's lookups, so they no longer allow any address.
func (c *Check) End() {
	g := c.guard
	g.mu.Lock()
	defer g.mu.Unlock()
	maps.DeleteFunc(g.checks, func(_ uint16, other *Check) bool { return other == c })
}

// checkAt returns the check that sends its DNS queries from a TCP port, or nil.
func (g *Guard) checkAt(port uint16) *Check {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.checks[port]
}

// Lacking returns the entries that the task's list lacks for a host that has resolved to addrs. Nothing is lacking if the list allows
// one of addrs. But if the task has dialed one of addrs, and the node has seen no lookup for it, Lacking returns that address.
func (c *Check) Lacking(host string, protocol uint8, port uint16, addrs []netip.Addr) (lacking []policy.Need) {
	l := c.guard.list.Load()
	if l == nil {
		return nil
	}
	if c.lacksQuestion(l, host, addrs) {
		return []policy.Need{{Host: host, Protocol: protocol, Port: port}}
	}
	if need, ok := c.guard.dialedWithoutLookup(l, protocol, port, addrs); ok {
		return []policy.Need{need}
	}
	tlsName := ""
	if policy.IsHostName(host) && protocol == encap.ProtocolTCP && port == tlsPort {
		tlsName = host
	}
	for _, addr := range addrs {
		d := l.decide(c.guard.findName, protocol, netip.AddrPortFrom(addr, port), tlsName)
		if !d.Lacks() {
			return nil
		}
		_, lacking = d.Needs(protocol, port)
	}
	return lacking
}

// lacksQuestion reports whether the list denies the check's DNS query for a host, or would deny it outside audit mode.
func (c *Check) lacksQuestion(l *list, host string, addrs []netip.Addr) bool {
	isListed := func(name string) bool { return !l.decideQuestion(name, "").Lacks() }
	if len(addrs) == 0 {
		return !isListed(host)
	}
	wasAsked := c.lookups.Find(addrs[0], func(string) bool { return true }) != "" // else it is an address, or in /etc/hosts
	return wasAsked && c.lookups.Find(addrs[0], isListed) == ""
}

// dialedWithoutLookup returns the need for one of addrs that the task has dialed without a lookup, and that l does not allow.
func (g *Guard) dialedWithoutLookup(l *list, protocol uint8, port uint16, addrs []netip.Addr) (need policy.Need, ok bool) {
	for _, addr := range addrs {
		need = l.needOfAddress(g.owner.Lookups.Find, protocol, netip.AddrPortFrom(addr, port), "")
		if need.Host == addr.String() && !l.allows(need) && g.Journal.has(need) {
			return need, true
		}
	}
	return policy.Need{}, false
}
