package resolver

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/model/directory"
)

const (
	// learningInterval is the time between two checks whether a name has become known.
	learningInterval = 20 * time.Millisecond
	// maxLearningWait limits that wait. Clients give a server 5 s, and ask again after SERVFAIL.
	maxLearningWait = 4500 * time.Millisecond
)

// resolve answers a question for which answer returned nil. It always returns an
// answer.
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
		reply = c.endSearch(ctx, q)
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
	if q.expanded != "" {
		c.pairs.note(q) // some clients ask for the other family only now
	}
	return c.keepParent(q, reply)
}

// forward asks the name servers for the name, and for a short one in each search domain, in the order of the host's C
// library. If there is no answer, forward returns SERVFAIL.
func (c *client) forward(ctx context.Context, q *query) *dns.Msg {
	q.source = fromOutside
	var best *dns.Msg      // the reply if no candidate has records
	var otherHost *dns.Msg // the empty answer about a candidate with addresses of the other family
	var searchEnded bool   // as in glibc, silence ends the search, but the name itself is still asked
	candidates := c.candidates(q)
	for i, name := range candidates {
		if searchEnded && name != q.q.Name {
			continue
		}
		answer, silent := c.askCandidate(ctx, q, name)
		switch {
		case silent && c.allDown():
			return c.noUpstream(q)
		case answer == nil:
			searchEnded = silent && name != q.q.Name
			answer = q.failure(dns.RcodeServerFailure)
		case len(answer.Answer) > 0 && otherHost != nil && c.pairs.await(ctx, q, hostPair):
			return q.relay(otherHost)
		case len(answer.Answer) > 0:
			return q.relayAs(name, answer)
		case answer.Rcode == dns.RcodeSuccess && i < len(candidates)-1 && c.hasOtherFamily(ctx, q, name):
			if otherHost = answer; c.pairs.has(q, hostPair) {
				return q.relay(otherHost)
			}
		}
		if best == nil || rankOfEmpty(answer) >= rankOfEmpty(best) {
			best = answer
		}
	}
	if best.Rcode == dns.RcodeServerFailure {
		return c.noUpstream(q)
	}
	return q.relay(best)
}

// askCandidate asks for q's name, or for that name in a domain.
//
// Some candidates are the node's guess. A name with dots may have been absolute, which a question does not show. And
// the local domain is often that of a server with a wildcard record, which would stand in for every missing service. So
// a guess counts only if a wildcard of the domain does not explain its records.
func (c *client) askCandidate(ctx context.Context, q *query, name string) (answer *dns.Msg, silent bool) {
	answer, silent = c.ask(ctx, q.named(name), false)
	if name == q.q.Name || answer == nil || len(answer.Answer) == 0 {
		return answer, silent
	}
	if answer.Rcode == dns.RcodeNameError { // a CNAME that leads nowhere does not end the search
		return nameError(q, 0), false
	}
	if isGuess := strings.Contains(q.name, ".") || len(c.searchDomains()) == 0; !isGuess {
		return answer, false
	}
	isInAnswer := func(rr dns.RR) bool {
		return slices.ContainsFunc(answer.Answer, func(own dns.RR) bool { return dataOf(own) == dataOf(rr) })
	}
	wildcard, _ := c.ask(ctx, q.named("*."+strings.TrimPrefix(name, q.q.Name)), false)
	if wildcard != nil && slices.ContainsFunc(wildcard.Answer, isInAnswer) {
		return nameError(q, 0), false
	}
	return answer, false
}

// dataOf returns a record without its name, TTL and type.
func dataOf(rr dns.RR) string { return strings.TrimPrefix(rr.String(), rr.Header().String()) }

// rankOfEmpty orders the answers without records. A name does not exist only if no candidate may exist. And one that
// exists must not fail, since musl takes an error for AAAA as the result for A too.
func rankOfEmpty(answer *dns.Msg) int {
	return slices.Index([]int{dns.RcodeNameError, dns.RcodeServerFailure, dns.RcodeSuccess}, answer.Rcode)
}

// hasOtherFamily reports whether a name without addresses of q's type has some of the other. A lookup for both families
// has to end at such a host, or it would get the addresses of two hosts.
func (c *client) hasOtherFamily(ctx context.Context, q *query, name string) bool {
	answer, _ := c.askCandidate(ctx, q.otherFamily(), name)
	return answer != nil && len(answer.Answer) > 0
}

// allDown reports whether none of the client's name servers responds.
func (c *client) allDown() bool {
	return !slices.ContainsFunc(c.nameServers(c.options()), func(ns *nameServer) bool { return !ns.health.isDown() })
}

func (c *client) noUpstream(q *query) *dns.Msg {
	c.s.stats.failed.Add(1)
	return q.failure(dns.RcodeServerFailure)
}

// candidates returns the names that the node asks for in q's place, in order. There is at least one.
func (c *client) candidates(q *query) []string {
	if q.listed != nil {
		return q.listed
	}
	if c.options().ndots == 0 {
		return append([]string{q.q.Name}, c.expansions(q)...)
	}
	return append(c.expansions(q), q.q.Name)
}

// expansions returns a short name with each search domain appended. A name is short if it has no dot, or fewer than the
// host's ndots. The client has ndots:0, and so would try its domains too late. It also knows only the domains at its
// start, not those of a VPN that was connected later; and musl does not search at all with ndots:0.
func (c *client) expansions(q *query) (names []string) {
	if c.scope.All || c.scope.NdotsSet || c.inside != nil || q.name == "" || !q.asksAddress() {
		return nil
	}
	dots := strings.Count(q.name, ".")
	if dots > 0 && (dots >= c.options().ndots || q.validates()) {
		return nil
	}
	domains := c.searchDomains()
	if len(domains) == 0 && dots == 0 && c.scope.Search == nil && c.s.cfg.LocalDomain != nil {
		domains = strings.Fields(c.s.cfg.LocalDomain())
	}
	for _, domain := range domains {
		if strings.HasSuffix(q.name, "."+domain) {
			return nil // the client is searching by itself
		}
		name := strings.TrimSuffix(q.q.Name, ".") + "." + domain + "."
		if _, ok := dns.IsDomainName(name); ok {
			names = append(names, name)
		}
	}
	return names
}

// relayAs converts an upstream's answer about name, which may be in a search domain, to an answer to q.
func (q *query) relayAs(name string, answer *dns.Msg) *dns.Msg {
	reply := q.relay(answer)
	if name != q.q.Name {
		q.expanded = directory.CanonicalName(name)
		alias := &dns.CNAME{Hdr: dns.RR_Header{Name: q.q.Name, Rrtype: dns.TypeCNAME, Class: dns.ClassINET, Ttl: ttl}, Target: name}
		reply.Answer, reply.AuthenticatedData = append([]dns.RR{alias}, reply.Answer...), false
	}
	return reply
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
