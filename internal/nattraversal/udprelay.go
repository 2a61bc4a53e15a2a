package nattraversal

import (
	"net/netip"
	"slices"
	"time"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/backoff"
)

const (
	relayRenewal = 5 * time.Second // a relay forgets a request after 30 s
	// firstRelayRequests are repeated without a longer delay: the relay may still be looking for
	// its own path to the peer.
	firstRelayRequests = 6
)

// A udpRelay is a relay that forwards sealed datagrams over UDP, which takes less of its time than
// TLS.
type udpRelay struct {
	relay netip.Addr // VTEP
	route *route     // to the peer, via the relay; nil: no relay is asked
	inUse bool

	indexes     []uint32 // of the sessions in the request
	accepted    []uint32 // in the last response
	lastRequest time.Time
	unanswered  int // requests
}

// requestRelay asks a relay that this node reaches over UDP to forward datagrams for a peer. Packets
// take that route while pings show that it leads all the way.
func (t *Traversal) requestRelay(p *peer, now time.Time) {
	by, to := t.udpRelayFor(p, now)
	indexes := t.sw.Indexes(p.vtep)
	u := &p.udpRelay
	if !to.IsValid() || len(indexes) == 0 {
		t.stopRelaying(p)
		return
	}
	if u.relay != by || u.route.via.To != to {
		t.stopRelaying(p)
		*u = udpRelay{relay: by, route: &route{via: dataplane.Via{To: to, Relayed: true}}}
	}
	wait := backoff.Delay(pingInterval, relayRenewal, u.unanswered-firstRelayRequests)
	if u.inUse && u.unanswered == 0 {
		wait = relayRenewal
	}
	if !slices.Equal(u.indexes, indexes) || now.Sub(u.lastRequest) >= wait {
		u.indexes, u.lastRequest = indexes, now
		u.unanswered++
		t.sw.SendMessage(by, to, putRelayMessage(kindRelayRequest, p.vtep, indexes))
	}
	if u.accepted != nil {
		t.keep(p, u.route, pingInterval, now)
	}
	if usable := u.route.works(now) && u.route.mtu.size != 0; usable != u.inUse {
		u.inUse = usable
		t.applyRelay(p)
	}
}

// udpRelayFor returns the relay for a peer that needs one, and the address at which this node
// reaches it over UDP. The address is not valid if there is none.
func (t *Traversal) udpRelayFor(p *peer, now time.Time) (by netip.Addr, to netip.AddrPort) {
	if p.current != nil || !p.sealsAll() {
		return by, to
	}
	by, _, ok := t.relay.Reaches(p.vtep)
	relay := t.peerTable()[by]
	if !ok || relay == nil || relay == p || encap.IsNodeAddr(by) {
		return by, to
	}
	t.wake(relay, checkTime, now)
	return by, relay.overUDP(now)
}

// overUDP returns the address at which the peer answers without a relay, if there is one.
func (p *peer) overUDP(now time.Time) netip.AddrPort {
	if r := p.inUse(); r.works(now) && !r.via.Relayed {
		return r.via.To
	}
	return netip.AddrPort{}
}

// applyRelay tells the switch whether a peer's datagrams go via its relay over UDP.
func (t *Traversal) applyRelay(p *peer) {
	if u := &p.udpRelay; u.inUse {
		t.sw.SetRelay(p.vtep, u.route.via.To, u.accepted)
	} else {
		t.sw.SetRelay(p.vtep, netip.AddrPort{}, nil)
	}
}

// stopRelaying makes datagrams for a peer go via TLS if there is no direct path.
func (t *Traversal) stopRelaying(p *peer) {
	used := p.udpRelay.inUse
	p.udpRelay = udpRelay{}
	if used {
		t.applyRelay(p)
	}
}

// handleRelayResponse handles a relay's answer.
func (t *Traversal) handleRelayResponse(by *peer, body []byte, now time.Time) {
	vtep, indexes, ok := parseRelayMessage(body)
	p := t.peerTable()[vtep]
	if !ok || p == nil || p.udpRelay.relay != by.vtep || !slices.Equal(p.udpRelay.indexes, indexes) {
		return
	}
	u := &p.udpRelay
	u.unanswered = 0
	if !slices.Equal(u.accepted, indexes) {
		u.accepted = indexes
		t.applyRelay(p)
		p.checkBy(now)
	}
}

// handleRelayRequest makes this node forward datagrams that a peer sends for another node.
func (t *Traversal) handleRelayRequest(p *peer, from netip.AddrPort, body []byte, now time.Time) {
	vtep, indexes, ok := parseRelayMessage(body)
	target := t.peerTable()[vtep]
	if !ok || t.cfg.NoRelay || !from.IsValid() || encap.IsNodeAddr(t.cfg.Self) || target == nil {
		return
	}
	t.wake(target, activeTime, now)
	for _, index := range indexes {
		if !t.sw.Forward(from, index, vtep) {
			return
		}
	}
	t.sw.SendMessage(p.vtep, from, putRelayMessage(kindRelayResponse, vtep, indexes))
}
