package netstack

import (
	"cmp"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// maxRoundRobins is the number of ports of one service that have their own round robin.
// A client may try all 65,536.
const maxRoundRobins = 64

// A backendSet contains the backends of one service, and the next one for each port.
// The proxy, published ports and the data plane share its round robins.
type backendSet struct {
	id string // of the service

	mu   sync.Mutex
	info *directory.Service // from the latest snapshot
	// ready are the backends that accept new connections, sorted by address. known also
	// contains those that drain, by endpoint ID.
	ready []*backend
	known map[string]*backend
	ports map[portKind]*roundRobin
	clock uint64 // counts the uses of ports
	// Sums of removed backends.
	pastConnections, pastFailures uint64
}

// A portKind identifies a port of the VIP, or a published port. Each has its own round
// robin.
type portKind struct {
	protocol  directory.Protocol
	port      uint16
	published bool
}

// A roundRobin uses the backends strictly in turn. It remembers an address instead of
// an index, so that backends can be added and removed without changing the order of the
// others.
type roundRobin struct {
	last netip.Addr // of the last chosen backend
	used uint64     // backendSet.clock at its last use
}

// isReady reports whether a backend accepts new connections. s may be nil.
func (s *backendSet) isReady() bool {
	if s == nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.ready) > 0
}

// selectFor begins the selection of a backend for a connection to a port of the VIP.
func (s *backendSet) selectFor(protocol directory.Protocol, port uint16) *selection {
	return &selection{from: s, key: portKind{protocol: protocol, port: port}}
}

// selectPublished is selectFor for a published port.
func (s *backendSet) selectPublished(p directory.Port) *selection {
	return &selection{from: s, key: portKind{protocol: p.Protocol, port: p.Published, published: true}, published: p}
}

// A selection finds the backend of one connection. It is not safe for concurrent use.
type selection struct {
	from      *backendSet
	key       portKind
	published directory.Port // if key.published
	tried     []*backend
}

// next returns the next backend and the address to connect to. It skips backends that
// this selection has returned before, and unresponsive ones while others remain. ok is
// false if none is left.
func (a *selection) next() (b *backend, addr netip.AddrPort, ok bool) {
	b, addr, _ = a.nextFor(netip.Addr{})
	return b, addr, b != nil
}

// nextFor is next for a client that may be a backend itself. If the next backend is the
// client, isClient is true and the other selections still get that backend next.
func (a *selection) nextFor(client netip.Addr) (b *backend, addr netip.AddrPort, isClient bool) {
	s := a.from
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.ready) == 0 {
		return nil, netip.AddrPort{}, false
	}
	now := time.Now()
	r := s.roundRobinLocked(a.key)
	b, port := a.chooseLocked(r, now)
	switch {
	case b == nil:
		return nil, netip.AddrPort{}, false
	case b.addr == client:
		return nil, netip.AddrPort{}, true
	}
	if b.unresponsive.Load() != 0 {
		b.markUnresponsive(now) // this selection tries it; others skip it meanwhile
	}
	r.last = b.addr
	a.tried = append(a.tried, b)
	return b, netip.AddrPortFrom(b.addr, port), false
}

// chooseLocked returns the backend after r.last, and its port. It returns an unresponsive one
// only if there is no other.
func (a *selection) chooseLocked(r *roundRobin, now time.Time) (b *backend, port uint16) {
	s := a.from
	first, _ := slices.BinarySearchFunc(s.ready, r.last, func(b *backend, last netip.Addr) int {
		// Never equal, so that the search ends after last.
		return cmp.Or(b.addr.Compare(last), -1)
	})
	for i := range s.ready {
		next := s.ready[(first+i)%len(s.ready)]
		at, serves := a.port(next)
		if !serves || slices.Contains(a.tried, next) {
			continue
		}
		if next.unresponsive.Load() <= now.UnixNano() {
			return next, at
		}
		if b == nil {
			b, port = next, at
		}
	}
	return b, port
}

// port returns the port at which b serves the connection, and false if it does not.
func (a *selection) port(b *backend) (port uint16, ok bool) {
	if !a.key.published {
		return a.key.port, true
	}
	return b.endpoint.Target(a.published)
}

// roundRobinLocked returns the round robin for key. A new one begins at a random backend, so
// that the nodes of a swarm do not all begin with the same one. There must be backends.
func (s *backendSet) roundRobinLocked(key portKind) *roundRobin {
	s.clock++
	r := s.ports[key]
	if r == nil {
		if len(s.ports) >= maxRoundRobins {
			s.forgetOldestLocked()
		}
		r = &roundRobin{last: s.ready[rand.IntN(len(s.ready))].addr}
		s.ports[key] = r
	}
	r.used = s.clock
	return r
}

// forgetOldestLocked removes the least recently used round robin.
func (s *backendSet) forgetOldestLocked() {
	oldest := portKind{}
	used := s.clock
	for key, r := range s.ports {
		if r.used < used {
			oldest, used = key, r.used
		}
	}
	delete(s.ports, oldest)
}
