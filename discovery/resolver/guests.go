package resolver

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// This file ranks the names of guests. Guests are not trusted, so their names count only where
// nothing else answers.

const (
	// outsideTimeout limits the search for a guest's name outside. Clients give a server 5 s.
	outsideTimeout = 4 * time.Second
	// silentFactor lengthens the life of a verdict that took a timeout to reach.
	silentFactor = 6
	// maxVerdicts limits the names in a [verdicts].
	maxVerdicts = 512
)

// A finding is the result of looking for a name outside. Of several, the greatest counts.
type finding int

const (
	absent finding = iota
	failed         // a name server answered with an error
	silent         // no name server answered
	present
)

// verdicts caches whether the names of guests exist outside.
type verdicts struct {
	mu     sync.Mutex
	byName map[string]verdict
}

type verdict struct {
	outside bool
	expires time.Time
}

// cached reports whether name exists outside. fresh is false if that has to be looked up.
func (v *verdicts) cached(name string) (outside, fresh bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	last := v.byName[name]
	return last.outside, time.Now().Before(last.expires)
}

// outside reports whether name exists outside, and calls search if that is unknown. While the name
// servers fail, a name keeps its last verdict, and a name in a domain counts as existing. Only a short
// name that was never found goes to the guest then, so that guests work without any name server.
func (v *verdicts) outside(ctx context.Context, name string, ttl time.Duration, search func(context.Context) finding) bool {
	outside, fresh := v.cached(name)
	if fresh {
		return outside
	}
	limited, cancel := context.WithTimeout(ctx, outsideTimeout)
	defer cancel()
	found := search(limited)
	if ctx.Err() != nil {
		return true // nothing was learned
	}
	unsure := found != present && found != absent
	likely := outside || strings.Contains(name, ".")
	outside = found == present
	if unsure {
		outside = likely
	}
	if found == silent {
		ttl *= silentFactor
	}
	v.store(name, verdict{outside, time.Now().Add(ttl)})
	return outside
}

func (v *verdicts) store(name string, next verdict) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.byName == nil {
		v.byName = make(map[string]verdict)
	}
	if _, known := v.byName[name]; !known && len(v.byName) >= maxVerdicts {
		for other := range v.byName {
			delete(v.byName, other) // a random one
			break
		}
	}
	v.byName[name] = next
}

// A guestName is a name that only a guest has on a client's networks.
type guestName struct {
	record *record
	on     *index
	// contested is set if the name may exist outside, where it would rank higher.
	contested bool
}

// guestName looks for a name among those of guests. The caller has not found it on the networks.
// ok is false if no guest has it, or if something on this machine ranks higher.
func (c *client) guestName(name string, networks []*index) (g guestName, ok bool) {
	target, linked := c.aliases[name]
	if linked {
		name = target
	}
	g.record, g.on = findIn(networks, name, (*index).lookupGuest)
	incomplete := !c.scope.All && len(networks) < len(c.scope.Networks) // the missing one may have the name
	if g.record == nil || incomplete || isLocalhost(name) {
		return g, false
	}
	if !mayLearn(networks, name) {
		g.record, g.on = c.atHome(networks, name, g.record, g.on)
	}
	if linked || g.record.home != "" {
		return g, true
	}
	domains := c.searchDomains()
	for _, full := range withDomains(name, domains) {
		if r, _ := find(networks, full); r != nil || len(c.hostsAddresses(full)) > 0 {
			return g, false
		}
	}
	parent := parentOf(networks, name)
	g.contested = c.forwards() && (parent.on == nil || existsOutside(parent.name, domains))
	return g, true
}

// withDomains returns name, and name in each search domain.
func withDomains(name string, domains []string) []string {
	names := append(make([]string, 0, 1+len(domains)), name)
	for _, d := range domains {
		names = append(names, name+"."+d)
	}
	return names
}

// fromGuest answers with a guest's addresses.
func (c *client) fromGuest(q *query, g guestName) *dns.Msg {
	reply := c.addresses(q, g.record.addresses(), g.on.snap.Version)
	if len(reply.Answer) == 0 {
		c.searches.expect(q)
	}
	return reply
}

// answerGuest is the part of rankGuest that needs no name server. If pending is true, the caller has to
// call rankGuest.
func (c *client) answerGuest(q *query) (reply *dns.Msg, pending bool) {
	var room [8]*index
	g, ok := c.guestName(q.name, c.networks(room[:0]))
	if !ok {
		return nil, false
	}
	outside, fresh := c.verdicts.cached(q.name)
	if !fresh {
		return nil, true
	}
	if !outside && !q.asksAddress() {
		return nil, true
	}
	if outside {
		return nil, false
	}
	return c.fromGuest(q, g), false
}

// rankGuest answers for a guest that has q's name, unless the name exists outside. Otherwise it
// returns nil.
func (c *client) rankGuest(ctx context.Context, q *query) *dns.Msg {
	var room [8]*index
	g, ok := c.guestName(q.name, c.networks(room[:0]))
	if !ok || c.verdicts.outside(ctx, q.name, c.s.verdictTTL, func(ctx context.Context) finding { return c.searchOutside(ctx, q.name) }) {
		return nil
	}
	if !q.asksAddress() { // a top-level domain has other records, but no address
		ctx, cancel := context.WithTimeout(ctx, hurriedWait)
		defer cancel()
		if answer, _ := c.askPermitted(ctx, q); answer != nil && len(answer.Answer) > 0 {
			return q.relay(answer)
		}
	}
	return c.fromGuest(q, g)
}

// searchOutside asks the client's name servers for the addresses of name, also in each search domain.
func (c *client) searchOutside(ctx context.Context, name string) finding {
	ctx, cancel := context.WithCancel(ctx)
	var asking sync.WaitGroup
	defer asking.Wait()
	defer cancel()
	names, types := withDomains(name, c.searchDomains()), []uint16{dns.TypeA, dns.TypeAAAA}
	findings := make(chan finding, len(names)*len(types))
	for _, full := range names {
		for _, qtype := range types {
			asking.Go(func() { findings <- c.searchFor(ctx, full, qtype) })
		}
	}
	result := absent
	for i := 0; i < cap(findings) && result != present; i++ {
		result = max(result, <-findings)
	}
	return result
}

func (c *client) searchFor(ctx context.Context, name string, qtype uint16) finding {
	if _, valid := dns.IsDomainName(name); !valid {
		return absent
	}
	answer, noResponse := c.askPermitted(ctx, newQuery(name+".", qtype))
	switch {
	case answer != nil && len(answer.Answer) > 0:
		return present
	case answer != nil, noResponse && c.hasNoServers():
		return absent
	case noResponse:
		return silent
	case strings.Contains(name, "."):
		return failed
	}
	return absent // systemd-resolved refuses names of a single label
}

// hasNoServers reports whether the client has no configured name server.
func (c *client) hasNoServers() bool {
	return c.inside == nil && !slices.ContainsFunc(c.nameServers(c.options()), func(ns *nameServer) bool { return !ns.isGuess })
}

// askPermitted sends a question to the client's name servers as it is, and in a hurry.
func (c *client) askPermitted(ctx context.Context, q *query) (answer *dns.Msg, noResponse bool) {
	if !c.permits(q.name) {
		return nameError(q, 0), false
	}
	return c.ask(ctx, q, true)
}

// A HostLookup is [net.Resolver.LookupNetIP].
type HostLookup func(ctx context.Context, network, name string) ([]netip.Addr, error)

// Outranked reports whether a name that is [Meaning.Contested] exists for the machine's resolver. It
// is for proxies, whose clients do not use DNS. Loopback addresses do not count: they mean the machine.
func (s *Server) Outranked(ctx context.Context, name string, resolve HostLookup) bool {
	name = directory.CanonicalName(name)
	return s.hostVerdicts.outside(ctx, name, s.verdictTTL, func(ctx context.Context) finding {
		addrs, err := resolve(ctx, "ip", name)
		why, isDNS := errors.AsType[*net.DNSError](err)
		switch {
		case slices.ContainsFunc(addrs, func(a netip.Addr) bool { return !a.Unmap().IsLoopback() }):
			return present
		case err == nil, isDNS && why.IsNotFound:
			return absent
		case ctx.Err() != nil, isDNS && why.IsTimeout:
			return silent
		}
		return failed
	})
}
