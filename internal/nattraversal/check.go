package nattraversal

import (
	"cmp"
	"crypto/rand"
	"encoding/binary"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/internal/backoff"
)

/* The state machine of one path

The path to a peer can take several routes. Any of them may stop working without notice, as when a router forgets a
mapping, so a route over UDP has to keep answering pings. The routes are, from the best to the worst:

	native      peer.native     to the peer's data port; only between real addresses (native.go)
	direct      peer.current    to an address that hole punching has found (search.go)
	UDP relay   peer.udpRelay   via a node that forwards datagrams (udprelay.go)
	TLS relay                   the switch uses it while it has no other route (package relay)

Pinging every peer all the time would make the cost of an idle node grow with the swarm. So a path is either awake or
at rest, and only an awake path is maintained:

	rest  → awake   the switch reports a packet, or the path needs a check without packets (wake)
	awake → awake   check pings the routes, chooses one, and tells the switch (maintain, apply)
	awake → rest    no packet has passed for activeTime (rest)

The switch reports only the first packet after a rest. From then on check compares the switch's packet counter with
its previous value, so further packets cost no call. A resting path sends no pings, so nothing shows that its direct
route or UDP relay still works, and it gives up both. Unless the native route is in use, the next packet takes the TLS
relay. The path remembers its last direct route (peer.last), where the switch repeats a handshake that gets no answer
via a relay.

Everything here runs on the goroutine of Traversal.Run, so a peer needs no lock. A peer has a single timer, peer.due.
check clears it, and each step that waits for something calls peer.checkBy, which keeps the earliest time. An awake
path must always leave check with a time set: the switch does not report its packets, so they would not start the
next check. */

// busyInterval is the time between the checks of a path that waits for something.
const busyInterval = 50 * time.Millisecond

// wake keeps a path awake for at least d. A path that was resting is checked at once, and begins a new search.
func (t *Traversal) wake(p *peer, d time.Duration, now time.Time) {
	if until := now.Add(d); until.After(p.awakeUntil) {
		p.awakeUntil = until
	}
	if p.awake {
		return
	}
	p.awake, p.awakeSince = true, now
	p.due = now
	p.search.restart(now)
}

// check does a peer's pending work, and schedules its next check.
func (t *Traversal) check(p *peer, now time.Time) {
	p.due = time.Time{}
	packets, session := t.sw.Exchanged(p.vtep)
	switch {
	case !p.awake: // a recheck, see rest
		t.wake(p, checkTime, now)
		p.packets = packets
		p.due = time.Time{} // wake has asked for a check, and this is that check
	case packets != p.packets:
		p.packets = packets
		t.wake(p, activeTime, now)
	case now.After(p.awakeUntil) && t.rest(p, now):
		return
	}
	if session {
		t.maintain(p, now)
	} else {
		t.sw.WantSession(p.vtep) // pings and candidates are sealed, so they need a session
		// The switch repeats handshakes by itself, so a long wait needs few checks.
		p.checkBy(now.Add(min(busyInterval+now.Sub(p.awakeSince)/8, time.Second)))
	}
	t.apply(p, now)
}

// maintain pings the routes in use, leaves those that stop answering, and searches for better ones.
func (t *Traversal) maintain(p *peer, now time.Time) {
	if p.native != nil {
		t.maintainNative(p, now)
		if !p.native.suspect(now) {
			return
		}
	}
	t.choose(p, now)
	if p.current != nil {
		t.keep(p, p.current, pingInterval, now)
	}
	// choose passes over a route whose MTU is unknown. Measure the best such route, so that a later check can take it.
	if r := p.best(false, now); r != nil && r.mtu.size == 0 {
		t.keep(p, r, pingInterval, now)
	}
	t.requestRelay(p, now)
	t.searchIfDue(p, now)
	p.checkBy(now.Add(pingInterval))
}

// keep pings a route at an interval, and probes its MTU.
func (t *Traversal) keep(p *peer, r *route, interval time.Duration, now time.Time) {
	r.mtu.expire(r.rtt, now)
	probe := r.mtu.due(now) && r.works(now)
	if probe {
		limit := p.need(r)
		if local := t.sw.MaxDatagram(r.via.To); local > 0 {
			limit = min(limit, local)
		}
		for _, size := range r.mtu.begin(limit, now) {
			t.ping(p, r, size, now)
		}
	}
	// A small ping follows the probes. Its answer shows that unanswered probes were too large, and not lost in an outage.
	if probe || now.Sub(r.lastPing) >= interval {
		t.ping(p, r, 0, now)
	}
	p.checkBy(r.lastPing.Add(interval))
	if r.mtu.busy(now) && r.works(now) {
		p.checkBy(now.Add(busyInterval))
	}
}

// choose sets p.current to the best direct route that works and has a known MTU, or to nil if there is none.
func (t *Traversal) choose(p *peer, now time.Time) {
	best, was := p.best(true, now), p.current
	if best == was {
		return
	}
	p.current = best
	if best == nil {
		was.rest()
		p.search.restart(now)
		t.cfg.Log.Debug("direct path lost: packets go via a relay", "peer", p.vtep, "was", was.via.To)
		return
	}
	t.remember(p, best)
	t.cfg.Log.Debug("direct path found", "peer", p.vtep, "address", best.via.To, "rtt", best.rtt, "datagram", best.mtu.size)
}

// apply tells the switch where a peer's packets go and how large they may be.
func (t *Traversal) apply(p *peer, now time.Time) {
	var next applied
	if p.current != nil {
		next.direct = p.current.via.To
	}
	if p.last != nil {
		next.fallback = p.last.via.To
	}
	// While packets go via TCP, the limit of the last direct route stays: they may return to it.
	if r := cmp.Or(p.inUse(), p.last); r != nil && r.mtu.size < p.need(r) {
		next.mtu = r.mtu.size
	}
	// A new route needs the call even with an equal MTU: it makes the switch forget the limits of the old route.
	if next.mtu != p.applied.mtu || next.direct != p.applied.direct {
		t.sw.SetPathMTU(p.vtep, next.mtu)
	}
	if next.direct != p.applied.direct {
		t.sw.SetDirect(p.vtep, next.direct)
	}
	if next.fallback != p.applied.fallback {
		t.sw.SetFallback(p.vtep, next.fallback)
	}
	p.applied = next
	if p.awake {
		t.publish(p, now)
	}
}

// rest lets a path rest. It reports false, and keeps the path awake, if a packet has come meanwhile.
func (t *Traversal) rest(p *peer, now time.Time) bool {
	// The switch reports packets only from this call on. So read the counter again afterwards, for a packet that has
	// passed since check read it.
	t.sw.Rest(p.vtep)
	if packets, _ := t.sw.Exchanged(p.vtep); packets != p.packets {
		p.packets = packets
		t.wake(p, activeTime, now)
		return false
	}
	status := *p.status.Load()
	status.Resting = true
	p.status.Store(&status)
	p.awake = false
	p.current = nil
	p.pings = nil // late pongs are ignored
	p.routes = slices.DeleteFunc(p.routes, func(r *route) bool { return r != p.last })
	if p.last != nil {
		p.last.rest()
	}
	if p.native != nil {
		p.native.rest()
	}
	t.stopRelaying(p)
	t.apply(p, now)
	// Two kinds of path are checked again without packets, with exponential backoff. An anchor reports this node's
	// reflexive address, which it can do only on a direct route. And a warning about blocked UDP or VXLAN must end when
	// the block does.
	indirectAnchor := p.anchor && status.State != Direct
	if indirectAnchor || status.UDPBlocked || status.VXLANBlocked {
		p.due = now.Add(backoff.Delay(recheckDelay, maxRecheckDelay, p.rechecks))
		p.rechecks++
	} else {
		p.rechecks = 0
	}
	return true
}

// ping sends a ping. With a size other than 0 it probes the MTU with a datagram of that size.
func (t *Traversal) ping(p *peer, r *route, size int, now time.Time) {
	var random [idLen]byte
	_, _ = rand.Read(random[:]) // never fails (crypto/rand)
	id := binary.BigEndian.Uint64(random[:])
	if p.pings == nil {
		p.pings = make(map[uint64]ping)
	}
	maps.DeleteFunc(p.pings, func(_ uint64, q ping) bool { return now.Sub(q.sent) > pingLifetime })
	p.pings[id] = ping{route: r, size: size, sent: now}
	if size == 0 { // a probe may be too large, so its loss must not count as silence
		r.lastPing = now
		if r.unansweredSince.IsZero() {
			r.unansweredSince = now
		}
	}
	kind, via := byte(kindPing), r.via
	switch {
	case via.VXLAN:
		kind = kindVXLANPing
	case via.Native:
		kind = kindNativePing
	}
	via.DontFragment = size != 0
	t.sw.SendVia(p.vtep, via, putPing(kind, id, size-dataplane.MessageOverhead))
}

// handle processes a peer's message, or the news that the peer has sent from a new address. It ignores malformed
// messages. A pong takes the same kind of route as its ping, so that it proves that route in both directions.
func (t *Traversal) handle(p *peer, e event, now time.Time) {
	if e.b == nil {
		t.heard(p, e.from, now)
		return
	}
	kind, body := e.b[0], e.b[1:]
	hasID := len(body) >= idLen
	mayBeNative := p.native != nil && e.from.IsValid() // a message via a relay has no source address
	switch {
	case e.unsealed:
		t.handleUnsealed(p, kind, body, now)
	case kind == kindPing && hasID:
		t.sw.SendMessage(p.vtep, e.from, putPong(body, e.from))
		t.heard(p, e.from, now)
	case kind == kindNativePing && hasID && mayBeNative:
		t.sw.SendVia(p.vtep, p.native.via, putPong(body, e.from))
	case kind == kindVXLANPing && hasID && mayBeNative:
		t.sw.SendVia(p.vtep, p.native.vxlan.via, putPong(body, e.from))
	case kind == kindPong && len(body) == idLen+addrPortLen:
		t.handlePong(p, binary.BigEndian.Uint64(body), parseAddrPort(body[idLen:]), now)
	case kind == kindCall, kind == kindCandidates:
		t.handleCandidates(p, parseCandidates(body), kind == kindCall, now)
	case kind == kindGossip:
		t.cfg.Gossip(p.vtep, body)
	case kind == kindRelayRequest:
		t.handleRelayRequest(p, e.from, body, now)
	case kind == kindRelayResponse:
		t.handleRelayResponse(p, body, now)
	}
}

// handlePong records the answer to a ping. reflexive is where the ping came from, as the peer saw it.
func (t *Traversal) handlePong(p *peer, id uint64, reflexive netip.AddrPort, now time.Time) {
	q, ok := p.pings[id]
	if !ok || now.Sub(q.sent) > pingLifetime {
		return
	}
	delete(p.pings, id)
	r := q.route
	if r.via.Native && reflexive.Addr() != t.vtep {
		// NAT has changed the ping's source address, and the peer would drop plain VXLAN from that address. So this
		// pong does not count as an answer, and the next check starts a detour.
		p.native.translated = true
		p.checkBy(now)
		return
	}
	worked, oldMTU := r.works(now), r.mtu.size
	viaRelay := !r.via.To.IsValid() // only nativeRoute.viaRelay has no address
	r.answered(q, now)
	switch {
	case r.via.VXLAN:
		t.setVXLANBlocked(p, false)
	case r.via.Native:
		t.nativeAnswered(p)
	case viaRelay:
		p.native.relayAnswers++
	case !r.via.Relayed: // a direct route
		t.learnReflexive(p, reflexive, now)
		if !p.last.works(now) {
			t.remember(p, r)
		}
	}
	if !p.awake {
		t.apply(p, now) // the fallback may have changed, and a check would wake the path
		return
	}
	// Most pongs only confirm a route. Check at once if this one may change a decision. An answer via a relay is evidence
	// for a detour: the peer lives, although its native route is silent.
	routeChanged := !worked || oldMTU != r.mtu.size
	probesDue := r.mtu.due(now) && r == p.inUse()
	if routeChanged || probesDue || viaRelay {
		p.checkBy(now)
	}
}
