package resolver

import (
	"net/netip"
	"slices"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/model/lookup"
)

// This file applies the client's list of allowed hosts, and reports answers to its guard.

func (c *client) permits(name string) bool {
	return c.scope.Guard == nil || c.scope.Guard.Permits(canonical(name))
}

// limit returns the answer to a question that the client's list keeps from leaving, otherwise nil.
func (c *client) limit(q *query) *dns.Msg {
	if c.scope.Guard == nil || !c.scope.Guard.Limited() {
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
	names := c.expansions(q)
	i := slices.IndexFunc(names, c.permits)
	if i >= 0 {
		q.expanded = names[i]
	}
	return i >= 0
}

// deny answers NXDOMAIN. With REFUSED musl would give up before it has tried its search domains.
func (c *client) deny(q *query) *dns.Msg {
	q.source = denied
	if !slices.ContainsFunc(withDomains(q.name, c.searchDomains()), c.permits) {
		c.unanswered.note(q) // the same name in the search domains is no new denial
	}
	return nameError(q, 0)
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
		name := q.name
		if q.expanded != "" {
			name = canonical(q.expanded)
		}
		c.scope.Guard.Answered(name, result, addrs)
	}
	return reply
}

// resultOf returns how a question has ended. Of the names on the client's networks only IPv4 addresses matter.
func resultOf(q *query, reply *dns.Msg) (result lookup.Result, matters bool) {
	hasRecords := len(reply.Answer) > 0
	switch {
	case q.source == denied:
		return lookup.Denied, true
	case q.source == fromNetworks && hasRecords:
		return lookup.Inside, true
	case q.source == fromNetworks:
		return lookup.NoName, q.q.Qtype == dns.TypeA
	case reply.Rcode != dns.RcodeSuccess:
		return lookup.NoName, true
	case hasRecords:
		return lookup.Found, true
	}
	return lookup.NoData, true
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
