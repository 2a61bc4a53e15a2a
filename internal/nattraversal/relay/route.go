package relay

import (
	"net/netip"
	"slices"
	"time"

	"github.com/ovnd/ovnd/encap"
)

const (
	waitTime    = 2 * time.Second        // for a packet, while a connection is being made
	missingTime = 30 * time.Second       // a relay that returned a packet is avoided for its destination
	retryTime   = 250 * time.Millisecond // but tried again after this time, if all have
	maxMissing  = 4096
	maxSearched = 8         // relays of the list at which a node is searched
	maxWaiting  = 512 << 10 // bytes
)

type missingKey struct {
	to    netip.Addr
	relay netip.AddrPort
}

type waitingPacket struct {
	to      netip.Addr
	kind    Kind
	b       []byte
	expires int64
}

// Send sends a packet to the node with the given address in gossip, by a connection with it
// or via a relay. It never blocks and copies b. It reports false if the packet was dropped.
// A packet that was taken may still be lost.
func (r *Relay) Send(to netip.Addr, kind Kind, b []byte) bool {
	if !kind.valid() || len(b) > maxPayload || !to.IsValid() || to.IsUnspecified() {
		r.stats.invalid.Add(1)
		return false
	}
	now := r.now()
	r.touch(kind, b, now)
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.routeLocked(to.Unmap(), kind, b, now)
}

// routeLocked sends a packet, or lets it wait for a connection. kind includes the attempts.
func (r *Relay) routeLocked(to netip.Addr, kind Kind, b []byte, now int64) bool {
	if to == r.cfg.Addr || r.ended {
		r.stats.noRoute.Add(1)
		return false
	}
	if r.waitingFor[to] == 0 { // else it would overtake them
		r.wantLocked(to, kind&^attempts, now)
		c, dialing := r.lookupLocked(to, now)
		if c != nil {
			return r.enqueue(c, to, kind, b)
		}
		if !dialing {
			r.stats.noRoute.Add(1)
			return false
		}
	}
	if r.waitingLen+len(b) > maxWaiting {
		r.stats.queueFull.Add(1)
		return false
	}
	r.waiting = append(r.waiting, waitingPacket{to, kind, slices.Clone(b), now + int64(waitTime)})
	r.waitingLen += len(b)
	r.waitingFor[to]++
	r.changed()
	return true
}

func (r *Relay) enqueue(c *conn, to netip.Addr, kind Kind, b []byte) bool {
	addr := to
	if c.isClient() {
		addr, kind = r.cfg.Addr, kind&^attempts
	}
	if dropped := c.enqueue(kind, addr, b, false); dropped != nil {
		dropped.Add(1)
		return false
	}
	return true
}

// wantLocked opens the connections that packets to this address need. Gossip goes to every node in
// turn, so it opens no connection to a node that a manager's relay may reach.
func (r *Relay) wantLocked(to netip.Addr, kind Kind, now int64) {
	c := r.clients.find(to)
	connected := c != nil && !c.suspect(now)
	if connected || r.entryToLocked(to, now) != nil {
		return
	}
	if kind == Gossip && r.managerMayReachLocked(to, now) {
		return
	}
	if !encap.IsNodeAddr(to) {
		l := r.linkLocked(r.gossipPortLocked(to), now)
		if l != nil && l.isUsable(now) {
			return
		}
	}
	if r.useRelays == 0 || now-r.useRelays > int64(time.Second) {
		r.useRelays = now
		r.planLocked(now)
	}
}

// lookupLocked returns the best connection for packets to this address: one with that node, or
// with a relay that has not returned packets for it. Without one, dialing tells whether a
// connection that may lead there is being made. If it is not, relays that returned packets
// are tried again, and finally connections that have stopped answering.
func (r *Relay) lookupLocked(to netip.Addr, now int64) (c *conn, dialing bool) {
	var suspect *conn
	usable := func(c *conn) bool {
		if c == nil || !c.suspect(now) {
			return c != nil
		}
		suspect = c
		return false
	}
	if c := r.clients.find(to); usable(c) {
		return c, false
	}
	if c := r.entryToLocked(to, now); c != nil {
		return c, false
	}
	if !encap.IsNodeAddr(to) {
		if l := r.links[r.gossipPortLocked(to)]; l != nil {
			if usable(l.conn) {
				return l.conn, false
			}
			dialing = l.conn == nil && !l.failed
		}
	}
	var again *conn
	againAt := now - int64(retryTime)
	for _, l := range r.order {
		if !usable(l.conn) {
			continue
		}
		at, missing := r.missing[missingKey{to, l.addr}]
		if !missing {
			return l.conn, false
		}
		if at < againAt {
			again, againAt = l.conn, at
		}
	}
	switch {
	case dialing || r.connectingLocked() || r.ctx == nil:
		return nil, true
	case again != nil:
		return again, false
	default:
		return suspect, false
	}
}

// connectingLocked reports whether a connection to a relay is being made for the first time.
func (r *Relay) connectingLocked() bool {
	for _, a := range r.servingLocked(maxTried) {
		if l := r.links[a]; l != nil && l.conn == nil && !l.failed {
			return true
		}
	}
	return false
}

// returned handles a packet that a relay could not deliver: the next relay gets it.
func (r *Relay) returned(l *link, to netip.Addr, b []byte) {
	r.stats.returned.Add(1)
	if len(b) == 0 || !(Kind(b[0]) &^ attempts).valid() {
		r.stats.invalid.Add(1)
		return
	}
	kind := Kind(b[0])
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.now()
	if key := (missingKey{to, l.addr}); len(r.missing) < maxMissing || r.missing[key] != 0 {
		r.missing[key] = now
	}
	if kind&attempts == maxAttempts*attempt {
		r.stats.noRoute.Add(1)
		return
	}
	r.searchLocked(to, now)
	r.routeLocked(to, kind+attempt, b[1:], now)
}

// searchLocked connects to one more relay if all connected relays have returned packets for an address. The node with that
// address may be connected to other relays.
func (r *Relay) searchLocked(to netip.Addr, now int64) {
	for _, a := range r.servingLocked(maxSearched) {
		switch l := r.links[a]; {
		case l == nil:
			r.linkLocked(a, now)
			return
		case l.failed || l.conn != nil && l.conn.suspect(now):
		case r.missing[missingKey{to, a}] == 0:
			return
		}
	}
}

// sendWaitingLocked sends the packets that waited for a connection, and drops expired ones.
func (r *Relay) sendWaitingLocked(now int64) {
	if len(r.waiting) == 0 {
		return
	}
	list := r.waiting
	r.waiting, r.waitingLen = nil, 0
	clear(r.waitingFor)
	for _, p := range list {
		if now > p.expires {
			r.stats.expired.Add(1)
			continue
		}
		if r.waitingFor[p.to] == 0 {
			if c, dialing := r.lookupLocked(p.to, now); c != nil {
				r.enqueue(c, p.to, p.kind, p.b)
				continue
			} else if !dialing {
				r.stats.noRoute.Add(1)
				continue
			}
		}
		r.waiting = append(r.waiting, p)
		r.waitingLen += len(p.b)
		r.waitingFor[p.to]++
	}
}
