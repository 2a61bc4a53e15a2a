package nattraversal

import (
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/dataplane"
)

const (
	activeTime   = 10 * time.Second       // a path rests when its last packet is this old
	checkTime    = 3 * time.Second        // how long a path is awake for a check without packets
	pingInterval = 300 * time.Millisecond // through NAT, while packets flow
	// answerTime is how long a route may take to answer pings before another one is used, in
	// addition to some round trips. Too short a time does no harm: packets take the second
	// best route for a moment.
	answerTime   = 700 * time.Millisecond
	pingLifetime = 3 * time.Second // a later answer is ignored
	// proofTime is how long an answer shows that a route works, if it gets no further pings.
	proofTime = 2 * time.Second
	// maxRoutes limits the addresses of one node that are tried.
	maxRoutes = 2 * maxCandidates
)

// A peer is another node to which the switch has a path. Only [Traversal.Run] uses it, except for
// vtep, crosses and the atomic fields.
type peer struct {
	vtep    netip.Addr
	crosses bool // NAT lies between
	info    dataplane.PathInfo

	status     atomic.Pointer[Path]
	remembered atomic.Bool // gossip may use last while the relays are down

	awake      bool
	awakeSince time.Time
	awakeUntil time.Time
	due        time.Time // of the next check; zero: none
	packets    uint64    // exchanged until the last check

	routes  []*route // direct ones, at most maxRoutes
	current *route   // the direct one in use; nil: none
	last    *route   // the direct one that worked last; nil: none
	pings   map[uint64]ping

	search   search
	udpRelay udpRelay
	native   *nativeRoute // nil: NAT lies between
	applied  applied

	anchor   bool      // it reports this node's reflexive address, and is checked without packets
	rechecks int       // without a route over UDP
	greeted  bool      // it was told this node's site
	metAt    time.Time // when its site last woke the path
}

// applied is the last state of a path that was passed to the switch.
type applied struct {
	direct, fallback netip.AddrPort
	mtu              int
}

// A ping is an unanswered ping.
type ping struct {
	route *route
	size  int // of its datagram, if it probes the MTU; else 0
	sent  time.Time
}

// A route is one way to a peer.
type route struct {
	via             dataplane.Via
	lastPing        time.Time
	unansweredSince time.Time     // zero: the last ping was answered
	lastAnswer      time.Time     // zero: never
	rtt             time.Duration // smoothed
	mtu             pmtu
}

// works reports whether the route has answered lately.
func (r *route) works(now time.Time) bool {
	if r == nil || r.lastAnswer.IsZero() || now.Sub(r.lastAnswer) > proofTime+3*r.rtt {
		return false
	}
	return r.silence(now) < answerTime+3*r.rtt
}

// silence returns for how long pings have been unanswered.
func (r *route) silence(now time.Time) time.Duration {
	if r.unansweredSince.IsZero() {
		return 0
	}
	return now.Sub(r.unansweredSince)
}

// answered records the answer to a ping.
func (r *route) answered(p ping, now time.Time) {
	rtt := now.Sub(p.sent)
	if r.lastAnswer.IsZero() || rtt < r.rtt {
		r.rtt = rtt
	}
	r.rtt += (rtt - r.rtt) / 8
	r.lastAnswer, r.unansweredSince = now, time.Time{}
	r.mtu.answered(p.size, p.sent, now)
}

// rest forgets the pings that are under way.
func (r *route) rest() {
	r.unansweredSince = time.Time{}
	r.mtu.interrupt()
}

// route returns the peer's direct route to an address, and adds it if needed. A route that does not
// work makes room for a new one. It may return nil.
func (p *peer) route(to netip.AddrPort, now time.Time) *route {
	for _, r := range p.routes {
		if r.via.To == to {
			return r
		}
	}
	if len(p.routes) >= maxRoutes {
		i := slices.IndexFunc(p.routes, func(r *route) bool { return r != p.last && !r.works(now) })
		if i < 0 {
			return nil
		}
		p.routes = slices.Delete(p.routes, i, i+1)
	}
	r := &route{via: dataplane.Via{To: to}}
	p.routes = append(p.routes, r)
	return r
}

// best returns the direct route to use: the current one while it works, unless another one is much
// faster. With measured set it considers only routes whose MTU is known. nil: no route works.
func (p *peer) best(measured bool, now time.Time) (best *route) {
	for _, r := range p.routes {
		unmeasured := measured && r.mtu.size == 0
		if !r.works(now) || unmeasured {
			continue
		}
		if best == nil || p.cost(r) < p.cost(best) {
			best = r
		}
	}
	return best
}

// cost is the round trip of a route, with a discount for the current one.
func (p *peer) cost(r *route) time.Duration {
	if r == p.current {
		return r.rtt*2/3 - time.Millisecond
	}
	return r.rtt
}

// sealsAll reports whether all packets to the peer follow its path, instead of the native route.
func (p *peer) sealsAll() bool { return p.native == nil || p.native.detour }

// inUse returns the route over UDP that carries the peer's packets, or nil.
func (p *peer) inUse() *route {
	switch {
	case !p.sealsAll():
		return &p.native.route
	case p.current != nil:
		return p.current
	case p.udpRelay.inUse:
		return p.udpRelay.route
	}
	return nil
}

// need returns the size of the largest datagram that the peer's networks send on a route.
func (p *peer) need(r *route) int {
	if r.via.Native {
		return p.info.MaxNative
	}
	return p.info.MaxSealed
}

// checkBy schedules the peer's next check at t at the latest.
func (p *peer) checkBy(t time.Time) {
	if p.due.IsZero() || t.Before(p.due) {
		p.due = t
	}
}
