package resolver

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// This file applies the client's list of allowed hosts, and reports answers to its guard.

func (c *client) permits(name string) bool {
	return c.scope.Guard == nil || c.scope.Guard.Permits(directory.CanonicalName(name))
}

func (c *client) isLimited() bool { return c.scope.Guard != nil && c.scope.Guard.Limited() }

// limit returns the answer to a question that the client's list keeps from leaving, otherwise nil.
func (c *client) limit(q *query) *dns.Msg {
	if !c.isLimited() {
		return nil
	}
	if !c.permits(q.name) && !c.expandToListed(q) {
		return c.deny(q)
	}
	if q.q.Qtype == dns.TypeHTTPS || q.q.Qtype == dns.TypeSVCB {
		// With the keys in these records clients would encrypt the name in their ClientHello.
		q.source = fromNetworks
		return withSOA(q.reply(), 0)
	}
	return nil
}

// expandToListed reports whether a short name is listed in a search domain, and makes q ask only there.
func (c *client) expandToListed(q *query) bool {
	listed := slices.DeleteFunc(c.expansions(q), func(name string) bool { return !c.permits(name) })
	if len(listed) > 0 {
		q.listed = listed
	}
	return len(listed) > 0
}

// deny answers NXDOMAIN. With REFUSED musl would give up before it has tried its search domains.
func (c *client) deny(q *query) *dns.Msg {
	q.source = denied
	if host := hostOfQuestion(q); c.permits(host) || c.searchesListed(host) {
		q.source = searching
	}
	if !slices.ContainsFunc(withDomains(q.name, c.searchDomains()), c.permits) {
		c.searches.expect(q) // the same name in the search domains is no new denial
	}
	return nameError(q, 0)
}

// hostOfQuestion returns HOST for the SRV name _SERVICE._PROTOCOL.HOST, which apt asks before each host, and otherwise the name.
func hostOfQuestion(q *query) string {
	labels := strings.SplitN(q.name, ".", 3)
	if q.q.Qtype == dns.TypeSRV && len(labels) == 3 && strings.HasPrefix(labels[0], "_") && strings.HasPrefix(labels[1], "_") {
		return labels[2]
	}
	return q.name
}

// searchesListed reports whether a name is a listed one with a search domain more or less, or another one. The C library asks such
// names on its own: before the listed one, or after that has had no answer.
func (c *client) searchesListed(name string) bool {
	isPartial := !existsOutside(name, nil) // the wildcard of a search domain must not hide the denial of example.com
	return slices.ContainsFunc(c.searchDomains(), func(domain string) bool {
		short, hasDomain := strings.CutSuffix(name, "."+domain)
		if hasDomain && slices.ContainsFunc(withDomains(short, c.searchDomains()), c.permits) {
			return true
		}
		return isPartial && c.permits(name+"."+domain)
	})
}

// observe tells the scope of an answer, and returns it.
func (c *client) observe(q *query, reply *dns.Msg) *dns.Msg {
	if reply == nil || c.scope.Guard == nil && c.scope.Answered == nil {
		return reply
	}
	addrs := addressesIn(reply)
	if c.scope.Answered != nil && q.q.Qtype == dns.TypeA && !reply.Truncated {
		c.scope.Answered(q.name, addrs)
	}
	if result, matters := resultOf(q, reply); matters && c.scope.Guard != nil {
		c.scope.Guard.Answered(directory.DNSAnswer{Name: q.name, Expanded: q.expanded, Result: result, Addrs: addrs, TCPPort: q.tcpPort})
	}
	return reply
}

// resultOf returns how a question has ended. Of the names on the client's networks only IPv4 addresses matter.
func resultOf(q *query, reply *dns.Msg) (result directory.DNSResult, matters bool) {
	hasRecords := slices.ContainsFunc(reply.Answer, func(rr dns.RR) bool { // a CNAME alone answers nothing
		return rr.Header().Rrtype == q.q.Qtype || q.q.Qtype == dns.TypeANY
	})
	switch {
	case q.source == denied:
		return directory.DNSDenied, true
	case q.source == fromNetworks && hasRecords:
		return directory.DNSInside, true
	case q.source == fromNetworks:
		return directory.DNSNoName, q.q.Qtype == dns.TypeA
	case reply.Rcode != dns.RcodeSuccess:
		return directory.DNSNoName, true
	case hasRecords:
		return directory.DNSFound, true
	}
	return directory.DNSNoData, true
}

// addressesIn returns the addresses of an answer, whatever CNAME records lead to them.
func addressesIn(reply *dns.Msg) (addrs []netip.Addr) {
	for _, rr := range reply.Answer {
		var addr netip.Addr
		switch rr := rr.(type) {
		case *dns.A:
			addr, _ = netip.AddrFromSlice(rr.A)
		case *dns.AAAA:
			addr, _ = netip.AddrFromSlice(rr.AAAA)
		}
		if addr.IsValid() {
			addrs = append(addrs, addr.Unmap())
		}
	}
	return addrs
}
