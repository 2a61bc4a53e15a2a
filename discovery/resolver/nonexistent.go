package resolver

import (
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/net/publicsuffix"
)

// nonexistent answers NXDOMAIN to questions about names that can only belong to the
// swarm and that do not exist. They must not be forwarded: an external server would see
// them, or answer them with a wildcard. It returns nil for other names, and for those in
// the host's /etc/hosts.
func (c *client) nonexistent(q *query, networks []*index) *dns.Msg {
	if len(c.hostsEntry(q)) > 0 {
		return nil
	}
	domains := c.searchDomains()
	var version uint64
	if on := ownParent(networks, q.name, domains); on != nil {
		version = on.snap.Version
	} else if !c.unanswered.expands(q, domains) {
		return nil
	}
	return nameError(q, version)
}

func nameError(q *query, version uint64) *dns.Msg {
	reply := q.reply()
	reply.Rcode = dns.RcodeNameError
	return withSOA(reply, version)
}

// ownParent returns the network on which a parent domain of name is a name, such as web
// for _grpc_config.web, or whose own name it is. It returns nil if there is none, or if
// the parent also exists outside: a service may be called app, and its clients must
// still reach example.app.
func ownParent(networks []*index, name string, domains []string) *index {
	for {
		label, parent, ok := strings.Cut(name, ".")
		if !ok {
			return nil
		}
		r, on := find(networks, parent)
		if r == nil {
			i := slices.IndexFunc(networks, func(ix *index) bool { return ix.name == parent && !ix.routesOnly() })
			if i < 0 {
				name = parent
				continue
			}
			on = networks[i]
		}
		if !existsOutside(parent, domains) {
			return on
		}
		// Registered domains have no underscore. Below an alias such as example.com
		// there may be records outside, for example for ACME.
		isDomainAlias := strings.Contains(parent, ".") && on.lookup(parent) != nil
		if r != nil && strings.HasPrefix(label, "_") && !isDomainAlias {
			return on
		}
		return nil
	}
}

// privateDomains are the top-level domains that companies and routers use without
// registration (RFC 6762 appendix G, RFC 6761).
var privateDomains = []string{"corp", "home", "internal", "intranet", "lan", "local", "localdomain", "private", "test"}

// existsOutside reports whether there may be names outside the swarm with the same end
// as name.
func existsOutside(name string, searchDomains []string) bool {
	top := topLevel(name)
	_, registered := publicsuffix.PublicSuffix(top)
	return registered || slices.Contains(privateDomains, top) ||
		slices.ContainsFunc(searchDomains, func(d string) bool { return topLevel(d) == top })
}

func topLevel(name string) string { return name[strings.LastIndexByte(name, '.')+1:] }

// searchDomains returns the domains in which the client looks up short names, in lower
// case.
func (c *client) searchDomains() []string {
	domains := c.scope.Search
	if domains == nil && c.s.cfg.Search != nil {
		domains = c.s.cfg.Search()
	}
	out := make([]string, 0, len(domains)+len(c.search))
	for _, d := range slices.Concat(domains, c.search) {
		d = strings.ToLower(strings.Trim(d, "."))
		if d != "" && !slices.Contains(out, d) {
			out = append(out, d)
		}
	}
	return out
}

const (
	// expansionWindow is how long after an answer without records the C library may
	// still try its search domains.
	expansionWindow = 5 * time.Second
	maxUnanswered   = 2048 // A and AAAA for 1,000 slots
)

// unanswered remembers one client's questions about names of the swarm that got no
// records, for example for AAAA or a service without tasks. The C library then repeats
// the question with each search domain appended. A wildcard record there would lead it
// to another server.
type unanswered struct {
	mu sync.Mutex
	// Each has at most maxUnanswered. When at is full it replaces older, so the latest questions are never forgotten.
	at, older map[unansweredKey]time.Time
}

type unansweredKey struct {
	name  string
	qtype uint16
}

func (u *unanswered) note(q *query) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.at == nil || len(u.at) >= maxUnanswered {
		u.at, u.older = make(map[unansweredKey]time.Time), u.at
	}
	u.at[unansweredKey{q.name, q.q.Qtype}] = time.Now()
}

// expands reports whether q repeats a question that got no records, with a search
// domain appended.
func (u *unanswered) expands(q *query, domains []string) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, d := range domains {
		name, ok := strings.CutSuffix(q.name, "."+d)
		if !ok {
			continue
		}
		key := unansweredKey{name, q.q.Qtype}
		if time.Since(u.at[key]) < expansionWindow || time.Since(u.older[key]) < expansionWindow {
			return true
		}
	}
	return false
}
