package resolver

import (
	"context"
	"net/netip"
	"slices"

	"github.com/miekg/dns"
)

// A sandbox has a default route for IPv4 even if its machine has none, and prefers it to the one from its ULA
// (RFC 6724). Simple clients try only the first address of a name. So if a name is in reach only over IPv6, the
// resolver leaves its IPv4 addresses out. Other names keep theirs, and clients then report "network unreachable".

// hasRoute reports whether the client may reach an address.
func (c *client) hasRoute(a netip.Addr) bool {
	onLink := slices.ContainsFunc(c.scope.Subnets, func(p netip.Prefix) bool { return p.Contains(a) })
	return onLink || c.scope.HasRoute == nil || c.scope.HasRoute(a)
}

// routable returns the addresses of a name, without those of IPv4 if the client reaches the name only over IPv6.
func (c *client) routable(addrs []netip.Addr) []netip.Addr {
	v4 := slices.DeleteFunc(slices.Clone(addrs), netip.Addr.Is6)
	v6 := slices.DeleteFunc(slices.Clone(addrs), netip.Addr.Is4)
	if !slices.ContainsFunc(v4, c.hasRoute) && slices.ContainsFunc(v6, c.hasRoute) {
		return v6
	}
	return addrs
}

// withoutUnroutable is routable for the upstreams' reply to a question. It asks them for the name's IPv6 addresses
// only if no IPv4 address has a route. A client that validates DNSSEC gets the reply as it is, and so does
// a container of another engine, which has routes of its own.
func (c *client) withoutUnroutable(ctx context.Context, q *query, reply *dns.Msg) *dns.Msg {
	if q.q.Qtype != dns.TypeA || q.validates() || c.inside != nil {
		return reply
	}
	if v4 := addressesIn(reply); len(v4) == 0 || slices.ContainsFunc(v4, c.hasRoute) {
		return reply
	}
	if slices.ContainsFunc(addressesIn(c.forward(ctx, q.otherFamily())), c.hasRoute) {
		return c.addresses(q, nil, 0)
	}
	return reply
}
