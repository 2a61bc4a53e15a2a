package resolver

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/wait/backoff"
)

/* The client's own search

If a name of the swarm has no records, such as a service without tasks or any service for AAAA, the C library asks
again with each search domain appended. That question must not leave the node: db.corp.example would stand in for the
service db. But a program may also ask for db.corp.example on purpose, and the two questions look the same.

So each empty answer accounts for one question in each search domain, and further ones are forwarded. Mostly the client
does not search after an empty answer for AAAA, because it has got an address for A. Its next lookup of
db.corp.example then shows that it is no search by asking for A too. */

const (
	// searchWindow is how long after an empty answer a client may still be searching. It may have cached that answer.
	searchWindow = ttl * time.Second
	// The question for A of the same lookup arrives at most pairBefore earlier. Go may send it up to pairAfter later.
	pairBefore, pairAfter = 20 * time.Millisecond, 4 * time.Millisecond
	// maxSearches allows A and AAAA for 1,000 slots.
	maxSearches = 2048
)

// searches remembers the questions after which one client may try its search domains.
type searches struct {
	mu sync.Mutex
	// Each has at most maxSearches. When recent is full it replaces older, so the latest questions are never forgotten.
	recent, older map[searchKey]*search
}

type searchKey struct {
	name  string
	qtype uint16
}

type search struct {
	last    time.Time // of the empty answers
	answers int
	domains map[string]*searchInDomain
}

type searchInDomain struct {
	questions int       // that have continued the search
	askedA    time.Time // in a search for AAAA: when a lookup last asked for the IPv4 address on purpose
}

// expect records that q has got no records.
func (s *searches) expect(q *query) {
	s.mu.Lock()
	defer s.mu.Unlock()
	key := searchKey{q.name, q.q.Qtype}
	found := s.findLocked(key)
	if found == nil {
		found = new(search)
	}
	found.last = time.Now()
	found.answers++
	if s.recent == nil || len(s.recent) >= maxSearches {
		s.recent, s.older = make(map[searchKey]*search), s.recent
	}
	s.recent[key] = found
}

// findLocked returns a search that may still go on, or nil.
func (s *searches) findLocked(key searchKey) *search {
	found := s.recent[key]
	if found == nil {
		found = s.older[key]
	}
	if found == nil || time.Since(found.last) >= searchWindow {
		return nil
	}
	return found
}

// inDomainLocked returns the search of a type that may have led to a name, and its part for that name's domain.
func (s *searches) inDomainLocked(name string, qtype uint16, domains []string) (*search, *searchInDomain) {
	for _, domain := range domains {
		short, ok := strings.CutSuffix(name, "."+domain)
		found := s.findLocked(searchKey{short, qtype})
		if !ok || found == nil {
			continue
		}
		if found.domains == nil {
			found.domains = make(map[string]*searchInDomain)
		}
		if found.domains[domain] == nil {
			found.domains[domain] = new(searchInDomain)
		}
		return found, found.domains[domain]
	}
	return nil, nil
}

// take reports whether q may continue a search, and counts it if so.
func (s *searches) take(q *query, domains []string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if found, in := s.inDomainLocked(q.name, q.q.Qtype, domains); found != nil && in.questions < found.answers {
		in.questions++
		return true
	}
	if q.q.Qtype == dns.TypeA {
		if _, in := s.inDomainLocked(q.name, dns.TypeAAAA, domains); in != nil {
			in.askedA = time.Now()
		}
	}
	return false
}

// askedA reports whether the client has asked for the IPv4 address of a name on purpose, since a time.
func (s *searches) askedA(name string, domains []string, since time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, in := s.inDomainLocked(name, dns.TypeAAAA, domains)
	return in != nil && in.askedA.After(since)
}

// endSearch answers a question for AAAA that continues a search. It returns nil for other questions, and if the
// question turns out to be one half of a lookup on purpose.
func (c *client) endSearch(ctx context.Context, q *query) *dns.Msg {
	if !q.continuesSearch {
		return nil
	}
	domains, began := c.searchDomains(), time.Now()
	for !c.searches.askedA(q.name, domains, began.Add(-pairBefore)) {
		if time.Since(began) >= pairAfter || !backoff.Sleep(ctx, time.Millisecond) {
			return c.emptyForSearch(q)
		}
	}
	return nil
}

// emptyForSearch answers a question that continues a search. NXDOMAIN would deny the name for all types (RFC 4074 §4.2).
func (c *client) emptyForSearch(q *query) *dns.Msg {
	if c.isLimited() && !c.permits(q.name) {
		return nameError(q, 0)
	}
	return withSOA(q.reply(), 0)
}
