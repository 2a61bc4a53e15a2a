package resolver

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/model/directory"
)

const (
	reverse4 = "in-addr.arpa" // RFC 1035 §3.5
	reverse6 = "ip6.arpa"     // RFC 3596 §2.5
)

// parseReverse returns the address in a reverse name, or a whole range if the name has
// fewer labels than an address. The name must be in lower case and without the final
// dot. It skips labels before the address, as in b._dns-sd._udp.0.0.10.in-addr.arpa
// (RFC 6763 §11).
func parseReverse(name string) (netip.Prefix, bool) {
	if labels, ok := cutReverse(name, reverse4); ok {
		var a [4]byte
		n := 0
		for ; n < len(a) && n < len(labels); n++ {
			v, err := strconv.ParseUint(labels[n], 10, 8)
			if err != nil || strconv.FormatUint(v, 10) != labels[n] {
				break
			}
			a[n] = byte(v)
		}
		return netip.PrefixFrom(netip.AddrFrom4(a), 8*n), n > 0
	}
	if labels, ok := cutReverse(name, reverse6); ok {
		var a [16]byte
		n := 0
		for ; n < 2*len(a) && n < len(labels); n++ {
			v, err := strconv.ParseUint(labels[n], 16, 4)
			if err != nil || len(labels[n]) != 1 {
				break
			}
			a[n/2] |= byte(v) << (4 * (1 - n%2))
		}
		return netip.PrefixFrom(netip.AddrFrom16(a), 4*n), n > 0
	}
	return netip.Prefix{}, false
}

// reverseAddr returns the address whose reverse name is name. ok is false for the name
// of a range, or with labels before the address.
func reverseAddr(name string) (addr netip.Addr, ok bool) {
	p, ok := parseReverse(name)
	if !ok || !p.IsSingleIP() {
		return netip.Addr{}, false
	}
	own, err := dns.ReverseAddr(p.Addr().String())
	return p.Addr(), err == nil && own == name+"."
}

// cutReverse returns the labels before zone, the last one first.
func cutReverse(name, zone string) (labels []string, ok bool) {
	rest, ok := strings.CutSuffix(name, "."+zone)
	labels = strings.Split(rest, ".")
	slices.Reverse(labels)
	return labels, ok
}

// reverse answers a question about a reverse name. It returns nil if the addresses
// belong neither to the swarm nor to the host.
func (c *client) reverse(q *query, networks []*index, p netip.Prefix) *dns.Msg {
	_, isAddress := reverseAddr(q.name)
	if p.Addr().IsLoopback() {
		if isAddress {
			return c.pointer(q, localhost+".", 0)
		}
		return c.noPointer(q, p, 0)
	}
	for _, ix := range networks {
		if name, ok := c.nameOf(p.Addr(), ix); ok && isAddress {
			return c.pointer(q, name, ix.snap.Version)
		}
	}
	if version, ok := c.ownRange(networks, p); ok {
		reply := c.noPointer(q, p, version)
		forbidCaching(reply)
		return reply
	}
	if c.s.cfg.Hosts == nil || !isAddress || c.scope.Internal {
		return nil
	}
	if name, ok := domainName(c.s.cfg.Hosts.Name(p.Addr())); ok && name != "." {
		return c.pointer(q, name, 0)
	}
	return nil
}

// nameOf is like [index.reverse], but prefers the host name of a stable slot. The task's /etc/hosts has that name too, so
// all members of a cluster agree on it. They verify it by a forward lookup, so it must lead this client to addr.
func (c *client) nameOf(addr netip.Addr, on *index) (fqdn string, ok bool) {
	ep := on.snap.Endpoints.At(addr)
	if ep == nil || ep.Hostname == "" {
		return on.reverse(addr)
	}
	names := []string{ep.Hostname, ep.Hostname + "." + on.snap.Name}
	if c.scope.All {
		names = names[1:] // the machine may send only the networks' domains here
	}
	for _, name := range names {
		r, _ := find(c.networks(nil), strings.ToLower(name))
		if r != nil && len(r.endpoints) == 1 && slices.Contains(r.addresses(), addr) {
			return domainName(name)
		}
	}
	return on.reverse(addr)
}

// ownRange reports whether p is in an address range of the client's networks or the gateway bridge. A
// company may use the range of another network, such as ingress.
func (c *client) ownRange(networks []*index, p netip.Prefix) (version uint64, ok bool) {
	covers := func(own netip.Prefix) bool { return own.Bits() <= p.Bits() && own.Contains(p.Addr()) }
	if slices.ContainsFunc(c.scope.Subnets, covers) {
		return 0, true
	}
	for _, ix := range networks {
		if slices.ContainsFunc(ix.snap.Subnets, func(s directory.Subnet) bool { return covers(s.Prefix) }) {
			return ix.snap.Version, true
		}
	}
	return 0, false
}

// pointer answers a question about the reverse name of an address with name.
func (c *client) pointer(q *query, name string, version uint64) *dns.Msg {
	reply := q.reply()
	if q.q.Qtype == dns.TypePTR || q.q.Qtype == dns.TypeANY {
		reply.Answer = []dns.RR{&dns.PTR{
			Hdr: dns.RR_Header{Name: q.q.Name, Rrtype: dns.TypePTR, Class: dns.ClassINET, Ttl: ttl},
			Ptr: name,
		}}
	}
	return withSOA(reply, version)
}

// noPointer answers for a reverse name in p without a PTR record. The name of a whole range has names below it, and
// so exists (RFC 8020).
func (c *client) noPointer(q *query, p netip.Prefix, version uint64) *dns.Msg {
	labels := p.Bits() / 8
	if p.Addr().Is6() {
		labels = p.Bits() / 4
	}
	if !p.IsSingleIP() && strings.Count(q.name, ".") == labels+1 {
		return withSOA(q.reply(), version)
	}
	return nameError(q, version)
}
