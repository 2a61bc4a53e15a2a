package endpoint

import (
	"maps"
	"net/netip"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy/balance"
)

// maxRoundRobins limits the ports of VIPs that have a round robin, and maxReplies the backends' replies that are kept.
const maxRoundRobins, maxReplies = 1024, 8192

// A dial with more than outageTries tries may have met an outage of the guest's own line.
const outageTries = 8

// A balancer chooses the backends for a guest's connections to VIPs. On a node the switch does that.
type balancer struct {
	mu      sync.Mutex
	cursors balance.Table[vipPort]
	skipped map[backendPort]time.Time // until when a backend that has failed is tried last
	// The times of each backend's latest accepted connection and refused try. Concurrent dials learn from each other.
	accepts, refusals map[backendPort]time.Time
}

// A vipPort is a port of a VIP, for one client.
type vipPort struct {
	networkID string
	protocol  directory.Protocol
	vip       netip.AddrPort
	client    netip.Addr
}

type backendPort struct {
	vipPort
	backend netip.Addr
}

func newBalancer() *balancer {
	type times = map[backendPort]time.Time
	return &balancer{cursors: balance.Table[vipPort]{Limit: maxRoundRobins}, skipped: times{}, accepts: times{}, refusals: times{}}
}

// A selection finds the backend for one connection or UDP flow. Its methods are safe for concurrent use.
type selection struct {
	balancer *balancer
	target   vipPort
	backends []*directory.Endpoint // sorted by address, and not empty
	tried    map[netip.Addr]int    // the order in which next has returned them, from 1; guarded by balancer.mu
	cursor   balance.Cursor        // for the tries after the first; guarded by balancer.mu
	began    time.Time             // of the first try; guarded by balancer.mu
	refusing int                   // so many backends at the start of the list have refused; guarded by balancer.mu
}

func (b *balancer) selectFor(t vipPort, backends []*directory.Endpoint) *selection {
	return &selection{balancer: b, target: t, backends: backends, tried: make(map[netip.Addr]int)}
}

// next returns the next backend to try. It may be called once for each backend.
func (s *selection) next(now time.Time) netip.AddrPort {
	b := s.balancer
	b.mu.Lock()
	defer b.mu.Unlock()
	t := s.target
	req := balance.Request{Backends: s.backends, Mode: balance.Mode(s.backends), Protocol: t.protocol, Client: t.client, Cursor: &s.cursor}
	// Only the first try uses the shared cursor. A further try may lose the race, and must not use up its backend's turn.
	if len(s.tried) == 0 {
		req.Cursor, s.began = b.cursors.Cursor(t), now
	}
	addr := s.backends[req.Next(func(i int) balance.State {
		switch addr := s.backends[i].Addr; {
		case s.tried[addr] > 0:
			return balance.Excluded
		case now.Before(b.skipped[backendPort{t, addr}]):
			return balance.Unresponsive
		}
		return balance.Ready
	})].Addr
	req.Cursor.Last, s.cursor.Last = addr, addr
	s.tried[addr] = len(s.tried) + 1
	return netip.AddrPortFrom(addr, t.vip.Port())
}

// refused records that a backend has refused a try that began at start. It reports whether each backend has refused this
// dial or another one, since this dial began.
func (s *selection) refused(backend netip.Addr, start time.Time) (byAll bool) {
	b := s.balancer
	b.mu.Lock()
	defer b.mu.Unlock()
	makeRoom(b.refusals, maxReplies)
	b.refusals[backendPort{s.target, backend}] = start
	for s.refusing < len(s.backends) && b.refusals[backendPort{s.target, s.backends[s.refusing].Addr}].After(s.began) {
		s.refusing++
	}
	return s.refusing == len(s.backends)
}

// connected records that a backend has got the connection. The backends that were tried before it have refused, or
// have not answered in time. They are skipped. After a likely outage, those that have since accepted a connection are not.
func (s *selection) connected(backend netip.Addr, now time.Time) {
	b := s.balancer
	b.mu.Lock()
	defer b.mu.Unlock()
	maps.DeleteFunc(b.skipped, func(k backendPort, until time.Time) bool {
		return !now.Before(until) || k == backendPort{s.target, backend}
	})
	makeRoom(b.accepts, maxReplies)
	b.accepts[backendPort{s.target, backend}] = now
	for addr, turn := range s.tried {
		recovered := len(s.tried) > outageTries && b.accepts[backendPort{s.target, addr}].After(s.began)
		if turn < s.tried[backend] && !recovered {
			b.skipped[backendPort{s.target, addr}] = now.Add(balance.SkipTime)
			b.cursors.Cursor(s.target).Last = backend
		}
	}
}
