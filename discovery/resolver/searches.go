package resolver

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"
)

/* The client's own search

If a name of the swarm has no records, such as a service without tasks or any service for AAAA, the C library asks
again with each search domain appended. That question must not leave the node: db.corp.example would stand in for the
service db. But a program may also ask for db.corp.example on purpose, and the two questions look the same.

So each empty answer accounts for one question in each search domain, and further ones are forwarded. Mostly the client
does not search after an empty answer for AAAA, because it has got an address for A. Its next lookup of
db.corp.example then shows that it is no search by asking for A too. */

// searchWindow is how long after an empty answer a client may still be searching. It may have cached that answer.
const searchWindow = ttl * time.Second

// searches remembers the questions after which one client may try its search domains.
type searches struct {
	mu    sync.Mutex
	empty recent[*search]
}

type search struct {
	last      time.Time // of the empty answers
	answers   int
	questions map[string]int // that have continued the search, by domain
}

func (s *search) mayGoOn() bool { return s != nil && time.Since(s.last) < searchWindow }

// expect records that q has got no records.
func (s *searches) expect(q *query) {
	s.mu.Lock()
	defer s.mu.Unlock()
	found := s.empty.get(q.name, q.q.Qtype)
	if !found.mayGoOn() {
		found = &search{questions: make(map[string]int)}
	}
	found.last = time.Now()
	found.answers++
	s.empty.put(q.name, q.q.Qtype, found)
}

// take reports whether q may continue a search, and counts it if so.
func (s *searches) take(q *query, domains []string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, domain := range domains {
		short, ok := strings.CutSuffix(q.name, "."+domain)
		if found := s.empty.get(short, q.q.Qtype); ok && found.mayGoOn() && found.questions[domain] < found.answers {
			found.questions[domain]++
			return true
		}
	}
	return false
}

// checkSearch looks at a question about an outside name when it arrives. It answers one that continues a search,
// except for AAAA, which is left to endSearch.
func (c *client) checkSearch(q *query) *dns.Msg {
	domains := c.searchDomains()
	switch q.continuesSearch = c.searches.take(q, domains); {
	case q.continuesSearch && q.q.Qtype != dns.TypeAAAA:
		return c.emptyForSearch(q)
	case !q.continuesSearch && q.asksAddress() && (len(domains) > 0 || !strings.Contains(q.name, ".")):
		c.pairs.note(q)
	}
	return nil
}

// endSearch answers a question for AAAA that continues a search. It returns nil for other questions, and if the
// question turns out to be one half of a lookup on purpose.
func (c *client) endSearch(ctx context.Context, q *query) *dns.Msg {
	if !q.continuesSearch || c.pairs.await(ctx, q, searchPair) {
		return nil
	}
	return c.emptyForSearch(q)
}

// emptyForSearch answers a question that continues a search. NXDOMAIN would deny the name for all types (RFC 4074 §4.2).
func (c *client) emptyForSearch(q *query) *dns.Msg {
	if c.isLimited() && !c.permits(q.name) {
		return nameError(q, 0)
	}
	return withSOA(q.reply(), 0)
}
