package resolver

import (
	"slices"
	"strings"

	"github.com/miekg/dns"
	"golang.org/x/net/publicsuffix"
)

// nonexistent answers a question about an unknown name below one of the swarm's, unless the name may exist outside: a
// service may be called consul, and its clients must still find db.service.consul. It returns nil for all other names.
func (c *client) nonexistent(q *query, networks []*index) *dns.Msg {
	p := parentOf(networks, q.name)
	if p.on == nil || len(c.hostsEntry(q)) > 0 || !c.ownsBelow(p, q.name) {
		return nil
	}
	return c.keepParent(q, nameError(q, p.on.snap.Version))
}

// A parent is the nearest parent domain of a name that is the swarm's.
type parent struct {
	name      string
	on        *index // nil if the name has no such parent
	isNetwork bool   // it is only the name of that network
}

// parentOf returns web for _grpc_config.web, and staging for nosuch.staging.
func parentOf(networks []*index, name string) parent {
	for {
		var ok bool
		if _, name, ok = strings.Cut(name, "."); !ok {
			return parent{}
		}
		if _, on := find(networks, name); on != nil {
			return parent{name: name, on: on}
		}
		if i := slices.IndexFunc(networks, func(ix *index) bool { return ix.name == name && !ix.routesOnly() }); i >= 0 {
			return parent{name: name, on: networks[i], isNetwork: true}
		}
	}
}

// ownsBelow reports whether a name below p can only be the swarm's.
func (c *client) ownsBelow(p parent, name string) bool {
	domains := c.searchDomains()
	// Labels with an underscore describe their parent (RFC 8552), and gRPC waits for them before it connects. But there
	// are such records outside for a search domain, and for an alias such as example.com.
	isDomain := slices.Contains(domains, p.name) || strings.Contains(p.name, ".") && p.on.lookup(p.name) != nil && existsOutside(p.name, domains)
	if !p.isNetwork && !isDomain && strings.HasPrefix(topLevel(strings.TrimSuffix(name, "."+p.name)), "_") {
		return true
	}
	if existsOutside(p.name, domains) {
		return false
	}
	// The host may send a network's domain here, and would send the question back.
	wouldLoop := c.scope.All && (p.isNetwork || strings.Contains(p.name, "."))
	mayAsk := c.forwards() && slices.ContainsFunc(withDomains(name, domains), c.permits)
	return wouldLoop || !mayAsk || !isHostLabel(topLevel(name))
}

// isHostLabel reports whether a host's name may end in label (RFC 1123 §2.1), which rules out web.1 and shop_default.
func isHostLabel(label string) bool {
	return !strings.Contains(label, "_") && strings.Trim(label, "0123456789") != ""
}

// keepParent turns NXDOMAIN into an empty answer if the swarm has names below q's. Caches take NXDOMAIN for all of
// those too (RFC 8020), and resolvers that minimise their questions stop at it.
func (c *client) keepParent(q *query, reply *dns.Msg) *dns.Msg {
	if reply.Rcode != dns.RcodeNameError || len(reply.Answer) > 0 || q.source == denied || !hasNamesBelow(c.networks(nil), q.name) {
		return reply
	}
	return withSOA(q.reply(), 0)
}

// hasNamesBelow reports whether a name is a parent domain of one on the networks.
func hasNamesBelow(networks []*index, name string) bool {
	if label, service, _ := strings.Cut(name, "."); label == "_tcp" || label == "_udp" {
		r, _ := find(networks, service)
		return r != nil && len(r.services)+len(r.tasks) > 0
	}
	return slices.ContainsFunc(networks, func(ix *index) bool {
		return !ix.routesOnly() && (strings.HasSuffix("."+ix.name, "."+name) || ix.parents()[strings.TrimSuffix(name, "."+ix.name)])
	})
}

// parentDomains returns the set of the parent domains of the network's names.
func (ix *index) parentDomains() map[string]bool {
	set := make(map[string]bool)
	for name := range ix.records.All() {
		for _, parent, ok := strings.Cut(name, "."); ok; _, parent, ok = strings.Cut(parent, ".") {
			set[parent] = true
		}
	}
	return set
}

func nameError(q *query, version uint64) *dns.Msg {
	reply := q.reply()
	reply.Rcode = dns.RcodeNameError
	return withSOA(reply, version)
}

// privateDomains are the top-level domains that companies and routers use without
// registration (RFC 6762 appendix G, RFC 6761).
var privateDomains = []string{"corp", "home", "internal", "intranet", "lan", "local", "localdomain", "private", "test"}

// existsOutside reports whether name ends in a top-level domain that is known to be in use outside the swarm.
func existsOutside(name string, searchDomains []string) bool {
	top := topLevel(name)
	_, registered := publicsuffix.PublicSuffix(top)
	return registered || slices.Contains(privateDomains, top) ||
		slices.ContainsFunc(searchDomains, func(d string) bool { return topLevel(d) == top })
}

func topLevel(name string) string { return name[strings.LastIndexByte(name, '.')+1:] }

// searchDomains returns the domains in which the client looks up short names, in lower
// case. The caller must not change the slice.
func (c *client) searchDomains() []string {
	if now := c.configuredSearch(); !slices.Equal(now, c.firstSearch) {
		return canonicalDomains(slices.Concat(now, c.search))
	}
	return c.search
}

func (c *client) configuredSearch() []string {
	if c.scope.Search == nil && c.s.cfg.Search != nil {
		return c.s.cfg.Search()
	}
	return c.scope.Search
}

// canonicalDomains returns each domain once, in lower case and without dots at its ends.
func canonicalDomains(domains []string) (out []string) {
	for _, d := range domains {
		d = strings.ToLower(strings.Trim(d, "."))
		if d != "" && !slices.Contains(out, d) {
			out = append(out, d)
		}
	}
	return slices.Clip(out)
}
