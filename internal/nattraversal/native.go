package nattraversal

import "time"

/* Leaving the native route, and returning to it

A firewall may block UDP between two nodes with real addresses. The pair then takes a detour: its packets are sealed,
and take a direct route or a relay as if NAT lay between. Silence alone does not show a block, because the peer may be
down. So the peer also has to answer in another way.

	state     begins when                                  effect
	working   a native ping is answered                    other routes are forgotten
	suspect   pings are unanswered for half of patience    pings go via the relay too, and hole punching begins
	detour    they are unanswered for all of patience,     packets leave the native route, but pings go on there
	          and the peer answers on another route

A pong which shows that NAT has changed the ping's source address starts a detour at once. The pings here are sealed;
vxlan.go deals with a route that passes them and drops only VXLAN. */

// Between real addresses a detour costs much speed, so it needs more evidence than leaving a route
// through NAT.
const (
	nativeInterval = time.Second            // between pings while they are answered
	nativeRetry    = 150 * time.Millisecond // while they are not
	detourInterval = 2 * time.Second        // on a detour
	// A route that has never answered is left after a short silence and few answers via the relay,
	// so that a client's second SYN takes the detour.
	newSilence, newRelayAnswers       = 300 * time.Millisecond, 2
	provenSilence, provenRelayAnswers = 1500 * time.Millisecond, 5
)

// A nativeRoute leads from a source port to the data port of a node with a real address. Its pongs
// return in the same way, so it works only if UDP passes in both directions.
type nativeRoute struct {
	route
	detour     bool // packets do not take it
	translated bool // the peer sees another source address than this node's VTEP
	vxlan      vxlanProbe

	// While the route is silent, pings via the relay show whether the peer is there at all.
	viaRelay     route
	relayAnswers int
	otherSince   time.Time // since when a candidate answers; zero: none does
}

// suspect reports whether to look for other routes.
func (n *nativeRoute) suspect(now time.Time) bool {
	return n.detour || n.silence(now) >= n.patience()/2
}

// patience returns how long the route may be silent.
func (n *nativeRoute) patience() time.Duration {
	if n.lastAnswer.IsZero() {
		return newSilence
	}
	return provenSilence + 3*n.rtt
}

// blocked reports whether the route is silent although the peer answers in another way.
func (n *nativeRoute) blocked(now time.Time) bool {
	need := provenRelayAnswers
	if n.lastAnswer.IsZero() {
		need = newRelayAnswers
	}
	// A peer that returns after an outage may answer at a candidate first.
	otherRoute := !n.otherSince.IsZero() && now.Sub(n.otherSince) >= newSilence
	return n.silence(now) >= n.patience() && (otherRoute || n.relayAnswers >= need)
}

func (n *nativeRoute) rest() {
	n.route.rest()
	n.vxlan.rest()
	n.viaRelay, n.relayAnswers = route{}, 0
	n.otherSince = time.Time{}
}

// maintainNative pings the native route, and starts a detour if it is blocked.
func (t *Traversal) maintainNative(p *peer, now time.Time) {
	n := p.native
	if p.current == nil {
		n.otherSince = time.Time{}
	} else if n.otherSince.IsZero() {
		n.otherSince = now
	}
	if !n.detour && (n.translated || n.blocked(now)) {
		n.detour = true
		t.sw.SetDetour(p.vtep, true)
		t.cfg.Log.Info("VXLAN does not pass to a node: its packets are sealed and take a detour", "peer", p.vtep, "port", t.cfg.PeerPort)
	}
	if n.detour {
		n.vxlan.rest()
		t.keep(p, &n.route, detourInterval, now)
		return
	}
	defer t.probeVXLAN(p, now)
	interval := nativeInterval
	silence := n.silence(now)
	pongOverdue := silence > 2*n.rtt
	peerMayBeUp := silence < 2*pingLifetime || p.current != nil
	if pongOverdue && peerMayBeUp {
		interval = nativeRetry
	}
	t.keep(p, &n.route, interval, now)
	if !n.lastPing.Equal(now) {
		return // keep has sent no ping
	}
	p.checkBy(now.Add(nativeRetry + 2*n.rtt)) // for the answer
	if n.suspect(now) {
		t.ping(p, &n.viaRelay, 0, now)
	}
}

// nativeAnswered ends a detour, or the search for one.
func (t *Traversal) nativeAnswered(p *peer) {
	n := p.native
	if n.detour {
		t.cfg.Log.Info("VXLAN passes to a node again", "peer", p.vtep, "port", t.cfg.PeerPort)
	}
	n.detour, n.translated, n.relayAnswers = false, false, 0
	n.vxlan.sealedAnswers++
	p.current, p.routes = nil, nil
	t.remember(p, nil)
	p.search.restart(time.Time{})
	t.stopRelaying(p)
	t.sw.SetDetour(p.vtep, false) // also if the last handshake needed a relay
}
