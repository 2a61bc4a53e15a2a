package nattraversal

import (
	"net/netip"
	"slices"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/backoff"
)

const (
	searchDelay    = time.Second // between searches for a direct path; doubled each time
	maxSearchDelay = time.Minute
	// firstSearches are repeated without a longer delay: messages may be lost, and the other
	// node may not know its candidates yet.
	firstSearches = 4
	// addrLifetime is how long an address counts as a node's. Routers forget silent UDP flows
	// after 30 s, and an address that a node has left belongs to a stranger.
	addrLifetime = 25 * time.Second
	// callTimeout is how long a search waits for the peer's candidates before it tries the
	// address that worked last, however old.
	callTimeout = 400 * time.Millisecond
)

// A search is the state of the search for a direct route to a peer.
type search struct {
	next   time.Time // of the next attempt
	tries  int       // since the last restart
	forced bool      // make one attempt although a direct route works

	lastCall    time.Time // when this node last sent its candidates
	assistUntil time.Time // the peer searches, and needs this node's candidates and pings

	candidates   []netip.AddrPort // of the peer
	candidatesAt time.Time
	source       netip.AddrPort // of the peer's last datagrams
	sourceAt     time.Time
}

func (s *search) restart(now time.Time) { s.next, s.tries = now, 0 }

// searchIfDue exchanges candidates with a peer that has no direct route, and pings the known ones.
func (t *Traversal) searchIfDue(p *peer, now time.Time) {
	s := &p.search
	if p.current != nil && !s.forced {
		return
	}
	if !now.Before(s.next) {
		s.tries++
		s.next, s.forced = now.Add(backoff.Delay(searchDelay, maxSearchDelay, s.tries-firstSearches)), false
		t.sendCandidates(p, kindCall, now)
		t.punch(p, now)
	}
	p.checkBy(s.next)
	// No answer: the relay may be gone, while the peer is still where it was.
	timedOut := s.candidatesAt.Before(s.lastCall) && now.Sub(s.lastCall) >= callTimeout
	silent := timedOut || t.relays.down.Load()
	if r := p.last; r != nil && silent && r.lastPing.Before(s.lastCall) {
		t.ping(p, r, 0, now)
	}
}

// sendCandidates sends this node's candidates via a relay.
func (t *Traversal) sendCandidates(p *peer, kind byte, now time.Time) {
	if encap.IsNodeAddr(p.vtep) {
		t.refreshReflexive(now)
	}
	p.search.lastCall = now
	t.sw.SendMessage(p.vtep, netip.AddrPort{}, putCandidates(kind, t.Candidates()))
}

// handleCandidates pings a peer's candidates, and answers a call with this node's. It does not wake
// the path: two nodes would keep each other awake.
func (t *Traversal) handleCandidates(p *peer, candidates []netip.AddrPort, call bool, now time.Time) {
	s := &p.search
	s.candidates, s.candidatesAt = candidates, now
	if r := p.last; r != nil && r != p.current && !r.works(now) && !slices.Contains(t.targets(p, now), r.via.To) {
		t.remember(p, nil) // the peer has left it
		t.apply(p, now)
	}
	t.punch(p, now)
	if !call {
		return
	}
	s.assistUntil = now.Add(checkTime)
	t.sendCandidates(p, kindCandidates, now)
}

// candidatesChanged sends this node's new candidates to the peers that search for it, or that it
// searches for.
func (t *Traversal) candidatesChanged(now time.Time) {
	for _, p := range t.list {
		searching := p.awake && p.sealsAll() && p.current == nil
		interested := searching || now.Before(p.search.assistUntil)
		if encap.IsNodeAddr(p.vtep) && interested {
			t.sendCandidates(p, kindCandidates, now)
			t.punch(p, now)
		}
	}
}

// punch pings each address that the peer may have. That also opens this node's routers for the
// peer's pings (hole punching).
func (t *Traversal) punch(p *peer, now time.Time) {
	for _, to := range t.targets(p, now) {
		t.tryAddr(p, to, busyInterval, now)
	}
}

// tryAddr pings an address that does not work yet, unless it got a ping within an interval.
func (t *Traversal) tryAddr(p *peer, to netip.AddrPort, interval time.Duration, now time.Time) {
	r := p.route(to, now)
	if r != nil && r != p.current && !r.works(now) && now.Sub(r.lastPing) >= interval {
		t.ping(p, r, 0, now)
	}
}

// targets returns the addresses at which a peer may be reached now. It may repeat some.
func (t *Traversal) targets(p *peer, now time.Time) (list []netip.AddrPort) {
	s := &p.search
	if now.Sub(s.candidatesAt) < addrLifetime {
		list = append(list, s.candidates...)
	}
	if now.Sub(s.sourceAt) < addrLifetime {
		list = append(list, s.source)
	}
	if encap.IsNodeAddr(p.vtep) {
		return list
	}
	list = append(list, netip.AddrPortFrom(p.vtep, t.cfg.PeerPort))
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, a := range t.hints[p.vtep] {
		list = append(list, netip.AddrPortFrom(a.Unmap(), t.cfg.PeerPort))
	}
	return list
}

// heard handles a datagram of a peer from an address: a peer-reflexive candidate. The datagram came
// through, so an answer very likely does as well.
func (t *Traversal) heard(p *peer, from netip.AddrPort, now time.Time) {
	if !from.IsValid() {
		return
	}
	interval := pingInterval
	if p.search.source != from || now.Sub(p.search.sourceAt) > searchDelay/2 {
		interval = 0
	}
	p.search.source, p.search.sourceAt = from, now
	active := p.awake && p.sealsAll()
	if active || now.Before(p.search.assistUntil) {
		// The first time at once: the peer's router has only now opened for this node's pings.
		t.tryAddr(p, from, interval, now)
	}
}
