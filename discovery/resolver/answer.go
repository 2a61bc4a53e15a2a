package resolver

import (
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/miekg/dns"
)

// answer returns the answer to q if it is available immediately. It returns nil if
// resolve must forward the question, or wait for a network whose names are not complete
// yet.
func (c *client) answer(q *query) *dns.Msg {
	reply, learning := c.known(q)
	if learning {
		return nil
	}
	if reply == nil {
		if reply = c.checkSearch(q); reply == nil && q.continuesSearch {
			return nil
		}
	}
	if reply == nil {
		var pending bool
		if reply, pending = c.answerGuest(q); pending {
			return nil
		}
	}
	count := &c.s.stats.local
	if reply == nil {
		reply, count = c.refuse(q), &c.s.stats.refused
	}
	if reply == nil {
		reply, count = c.fromHosts(q), &c.s.stats.local
	}
	if reply != nil {
		count.Add(1)
	}
	return reply
}

// known answers from the directory and the scope's own names. learning is true if there
// is no answer yet, but the name may still become known.
func (c *client) known(q *query) (reply *dns.Msg, learning bool) {
	if strings.ContainsRune(q.name, '\\') {
		return nil, false // an escape, which none of our names has
	}
	var room [8]*index
	networks := c.networks(room[:0])
	if isLocalhost(q.name) {
		return c.belowLocalhost(q, networks), false
	}
	if r, ok := parseReverse(q.name); ok {
		return c.reverse(q, networks, r), false
	}
	name := q.name
	if target, ok := c.aliases[name]; ok {
		name = target
	}
	r, on, learning := c.meaning(networks, name)
	if r != nil && !learning {
		reply = c.fromRecord(q, r, on)
		if r == &vacantSlot || r.home != "" || r.empty() && len(r.owners()) > 0 {
			forbidCaching(reply)
		}
	} else if r == nil {
		reply = c.service(q, networks)
	}
	switch {
	case reply != nil:
	case learning:
		return nil, true
	default:
		if g, ok := c.guestName(q.name, networks); ok && !g.contested {
			return c.fromGuest(q, g), false
		}
		reply = c.nonexistent(q, networks)
	}
	if reply != nil && len(reply.Answer) == 0 {
		c.searches.expect(q)
	}
	return reply, false
}

// belowLocalhost answers with loopback addresses, unless a task asks for an alias such as auth.localhost. Projects use
// those so that a browser and containers have one URL for a service.
func (c *client) belowLocalhost(q *query, networks []*index) *dns.Msg {
	if r, on := find(networks, q.name); r != nil && q.name != localhost && !c.scope.All {
		r, on = c.atHome(networks, q.name, r, on)
		return c.fromRecord(q, r, on)
	}
	return c.addresses(q, loopback[:], 0)
}

var loopback = [...]netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1}), netip.IPv6Loopback()}

// networks appends the indexes of the client's networks to list, in order.
func (c *client) networks(list []*index) []*index {
	if c.scope.All {
		for _, snap := range c.s.indexes.store.Load().Networks() {
			if ix := c.s.indexes.of(snap.ID); ix != nil {
				list = append(list, ix)
			}
		}
		return list
	}
	for _, id := range c.scope.Networks {
		if ix := c.s.indexes.of(id); ix != nil {
			list = append(list, ix)
		}
	}
	return list
}

// refuse returns the answer if a question about an unknown name must not be forwarded,
// otherwise nil.
func (c *client) refuse(q *query) *dns.Msg {
	if !c.forwards() {
		return q.failure(dns.RcodeServerFailure)
	}
	if strings.Contains(q.name, ".") {
		return c.limit(q)
	}
	for _, id := range c.scope.Networks {
		if c.s.indexes.store.Load().Load(id) == nil {
			// It may be a name on that network. No other server can tell that it does
			// not exist.
			return q.failure(dns.RcodeServerFailure)
		}
	}
	return c.limit(q)
}

// forwards reports whether any question may leave the node.
func (c *client) forwards() bool {
	return !c.scope.Internal || c.inside != nil || c.scope.Upstreams != nil
}

// fromHosts answers from the host's /etc/hosts. It returns nil if the file does not
// contain the name.
func (c *client) fromHosts(q *query) *dns.Msg {
	if addrs := c.hostsEntry(q); len(addrs) > 0 {
		q.source = fromOutside
		return c.addresses(q, c.routable(addrs), 0)
	}
	return nil
}

// hostsEntry returns the addresses in the host's /etc/hosts that answer q.
func (c *client) hostsEntry(q *query) []netip.Addr {
	if !q.asksAddress() && q.q.Qtype != dns.TypeANY {
		return nil
	}
	return c.hostsAddresses(q.name)
}

// hostsAddresses returns the addresses of a name in the host's /etc/hosts, if the client
// uses that file. It ignores loopback addresses: there they mean the host, not the
// sandbox.
func (c *client) hostsAddresses(name string) []netip.Addr {
	if c.s.cfg.Hosts == nil || c.inside != nil || c.scope.Internal {
		return nil
	}
	addrs := slices.Clone(c.s.cfg.Hosts.Lookup(name))
	if !c.scope.All {
		addrs = slices.DeleteFunc(addrs, netip.Addr.IsLoopback)
	}
	return addrs
}

// addresses answers with the addresses of the requested type. There may be none.
func (c *client) addresses(q *query, addrs []netip.Addr, version uint64) *dns.Msg {
	reply := q.reply()
	reply.Answer = addressRecords(q.q.Name, q.q.Qtype, addrs, q.maxRecords())
	return withSOA(reply, version)
}

// addressRecords returns at most limit address records of type qtype, in random
// order.
func addressRecords(name string, qtype uint16, addrs []netip.Addr, limit int) []dns.RR {
	var out []dns.RR
	header := dns.RR_Header{Name: name, Class: dns.ClassINET, Ttl: ttl}
	for _, a := range shuffled(addrs) {
		wantsA := qtype == dns.TypeA || qtype == dns.TypeANY
		wantsAAAA := qtype == dns.TypeAAAA || qtype == dns.TypeANY
		switch {
		case len(out) == limit:
			return out
		case a.Is4() && wantsA:
			header.Rrtype = dns.TypeA
			out = append(out, &dns.A{Hdr: header, A: net.IP(a.AsSlice())})
		case a.Is6() && wantsAAAA:
			header.Rrtype = dns.TypeAAAA
			out = append(out, &dns.AAAA{Hdr: header, AAAA: net.IP(a.AsSlice())})
		}
	}
	return out
}

// maxRecords is one more than fit into an answer, so that the answer is truncated and
// marked as such. Each truncated answer has a different selection of records.
func (q *query) maxRecords() int {
	const minRecord = 16 // bytes: an A record with a compressed name
	return q.size/minRecord + 1
}

// shuffled returns a copy of list in random order.
func shuffled[T any](list []T) []T {
	if len(list) < 2 {
		return list
	}
	out := make([]T, len(list))
	for i, j := range rand.Perm(len(list)) {
		out[i] = list[j]
	}
	return out
}

// withSOA adds a SOA record to an empty answer. It says how long the answer may be
// cached (RFC 2308 §3). The zone is the question's name itself, since the zone above it
// is not ours. The serial is the version of the network.
func withSOA(reply *dns.Msg, version uint64) *dns.Msg {
	if len(reply.Answer) > 0 {
		return reply
	}
	reply.Ns = append(reply.Ns, &dns.SOA{
		Hdr:    dns.RR_Header{Name: reply.Question[0].Name, Rrtype: dns.TypeSOA, Class: dns.ClassINET, Ttl: ttl},
		Ns:     "ovnd.",
		Mbox:   "hostmaster.ovnd.",
		Serial: uint32(version), Refresh: ttl, Retry: ttl, Expire: ttl, Minttl: ttl,
	})
	return reply
}

// forbidCaching turns negative caching off for an answer about a task that may be there in a moment.
func forbidCaching(reply *dns.Msg) {
	for _, rr := range reply.Ns {
		if soa, ok := rr.(*dns.SOA); ok {
			soa.Hdr.Ttl, soa.Minttl = 0, 0
		}
	}
}
