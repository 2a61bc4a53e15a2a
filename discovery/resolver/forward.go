package resolver

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/wait/backoff"
)

const (
	// forwardTimeout is the time limit for all upstreams together. By then a client has
	// sent its question twice and given up.
	forwardTimeout = 10 * time.Second
	// learningInterval is the time between two checks whether a name has become known.
	learningInterval = 20 * time.Millisecond
	// maxLearningWait limits that wait. Clients give a server 5 s, and ask again after SERVFAIL.
	maxLearningWait = 4500 * time.Millisecond
)

// resolve answers a question for which answer returned nil. It always returns an
// answer. The caller has called acquire.
func (c *client) resolve(ctx context.Context, q *query) *dns.Msg {
	reply, learning := c.known(q)
	for begin := time.Now(); learning && ctx.Err() == nil; {
		if time.Since(begin) > maxLearningWait {
			return q.failure(dns.RcodeServerFailure)
		}
		backoff.Sleep(ctx, learningInterval)
		reply, learning = c.known(q)
	}
	if reply == nil {
		reply = c.rankGuest(ctx, q)
	}
	if reply == nil {
		reply = c.refuse(q)
	}
	if reply == nil {
		reply = c.fromHosts(q)
	}
	if reply == nil {
		reply = c.withoutUnroutable(ctx, q, c.forward(ctx, q))
	}
	return reply
}

// forward sends the question to the upstreams. A short name is first tried in each
// search domain. If there is no answer, forward returns SERVFAIL.
func (c *client) forward(ctx context.Context, q *query) *dns.Msg {
	ctx, cancel := context.WithTimeout(ctx, forwardTimeout)
	defer cancel()
	q.source = fromOutside
	if c.inside != nil {
		answer, silent := c.inside.ask(ctx, c.s, q)
		if answer != nil {
			return q.relay(answer)
		}
		if !silent || c.scope.Internal {
			return c.noUpstream(q)
		}
	}
	reply, found := c.inSearchDomains(ctx, q)
	if found {
		return reply
	}
	if q.listed != nil {
		return cmp.Or(reply, nameError(q, 0))
	}
	answer, _ := c.ask(ctx, q, false)
	switch {
	case reply != nil && (answer == nil || answer.Rcode == dns.RcodeNameError):
		return reply
	case answer == nil:
		return c.noUpstream(q)
	}
	return q.relay(answer)
}

// inSearchDomains tries a short name in each search domain. If it is not found, reply is
// the answer for the case that the name itself does not exist either: no records if a
// domain has the name with others, since musl takes NXDOMAIN for AAAA as the result for A
// too; SERVFAIL if the upstreams failed for a domain; otherwise nil.
func (c *client) inSearchDomains(ctx context.Context, q *query) (reply *dns.Msg, found bool) {
	for _, full := range c.expansions(q) {
		expanded := *q
		expanded.q.Name = full
		answer, silent := c.ask(ctx, &expanded, true)
		switch {
		case silent:
			return c.noUpstream(q), true
		case answer == nil && reply == nil:
			reply = q.failure(dns.RcodeServerFailure)
		case answer == nil:
		case len(answer.Answer) > 0:
			q.expanded = directory.CanonicalName(full)
			reply = q.relay(answer)
			alias := &dns.CNAME{
				Hdr:    dns.RR_Header{Name: q.q.Name, Rrtype: dns.TypeCNAME, Class: dns.ClassINET, Ttl: ttl},
				Target: full,
			}
			reply.Answer = append([]dns.RR{alias}, reply.Answer...)
			return reply, true
		case answer.Rcode == dns.RcodeSuccess:
			reply = q.relay(answer)
		}
	}
	return reply, false
}

func (c *client) noUpstream(q *query) *dns.Msg {
	c.s.stats.failed.Add(1)
	return q.failure(dns.RcodeServerFailure)
}

// expansions returns a name of a single label with each search domain appended. The
// client does so itself, but only with the domains at its start, not those of a VPN
// that was connected later; and musl does not do it with ndots:0.
func (c *client) expansions(q *query) (names []string) {
	if q.listed != nil {
		return q.listed
	}
	if c.scope.All || c.scope.NdotsSet || q.name == "" || strings.Contains(q.name, ".") || !q.asksAddress() {
		return nil
	}
	for _, domain := range c.searchDomains() {
		name := strings.TrimSuffix(q.q.Name, ".") + "." + domain + "."
		if _, ok := dns.IsDomainName(name); ok {
			names = append(names, name)
		}
	}
	return names
}

// ask sends the question to the upstreams; see [upstreamHealth.ask].
func (c *client) ask(ctx context.Context, q *query, hurry bool) (answer *dns.Msg, silent bool) {
	return c.s.health.ask(ctx, c.s, c.upstreams(), hurry, func(server netip.AddrPort) (*dns.Msg, error) {
		return c.s.exchange(ctx, server, q)
	})
}

// upstreams returns the name servers for the client, at most three.
func (c *client) upstreams() []netip.AddrPort {
	list := c.scope.Upstreams
	if list == nil && c.s.cfg.Upstreams != nil {
		list = c.s.cfg.Upstreams()
	}
	out := make([]netip.AddrPort, 0, maxUpstreams)
	for _, a := range list {
		insideSandbox := c.scope.Upstreams != nil && (a.Addr().IsLoopback() || a.Addr().IsUnspecified())
		reached := true
		if c.scope.Redirect != nil {
			a, reached = c.scope.Redirect(a)
		}
		if len(out) < maxUpstreams && reached && !insideSandbox && !c.isOwn(a) {
			out = append(out, a)
		}
	}
	return out
}

// isOwn reports whether a question sent to a would come back to this server. This can
// happen because the host's resolv.conf may contain the served address.
func (c *client) isOwn(a netip.AddrPort) bool {
	if !c.own.IsValid() || a.Port() != c.own.Port() {
		return false
	}
	if !c.own.Addr().IsUnspecified() {
		return a.Addr() == c.own.Addr()
	}
	if a.Addr().IsLoopback() || a.Addr().IsUnspecified() {
		return true
	}
	addrs, err := net.InterfaceAddrs()
	if err != nil {
		return false
	}
	for _, own := range addrs {
		if p, err := netip.ParsePrefix(own.String()); err == nil && p.Addr() == a.Addr() {
			return true
		}
	}
	return false
}

// relay converts an upstream's answer to an answer to q.
func (q *query) relay(answer *dns.Msg) *dns.Msg {
	m := q.reply()
	m.Rcode = answer.Rcode
	m.Truncated = answer.Truncated
	m.AuthenticatedData = answer.AuthenticatedData
	m.Answer, m.Ns = answer.Answer, answer.Ns
	for _, rr := range answer.Extra {
		if rr.Header().Rrtype != dns.TypeOPT { // EDNS applies to one hop only
			m.Extra = append(m.Extra, rr)
		}
	}
	return m
}
