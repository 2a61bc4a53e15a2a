package crypto

import (
	"bytes"
	"errors"
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/crypto/keylife"
)

// HandleHandshake queues a datagram of type [Initiation], [Response] or [CookieReply] for
// the engine. It copies the datagram and never blocks. The cost is one MAC over the datagram:
// messages without a valid mac1 are refused, and so are more than the engine can answer. If
// ok is false, why is the reason. [Engine.Stats] counts all refusals, also later ones.
func (e *Engine) HandleHandshake(from netip.Addr, b []byte) (why Refusal, ok bool) {
	why = e.enqueue(from.Unmap(), b)
	return e.refuse(why), why == refusedNot
}

func (e *Engine) enqueue(from netip.Addr, b []byte) Refusal {
	kind, ok := ParseType(b)
	if !ok || kind == Transport {
		return RefusedLength
	}
	local := e.identity()
	if local == nil {
		return RefusedNoIdentity
	}
	demand, r := e.filterMessage(local, kind, from, b)
	if r != refusedNot {
		return r
	}
	queue := e.queue
	if kind == CookieReply {
		queue = e.cookies
	}
	m := e.spare.Get().(*message)
	m.from, m.n, m.demand = from, copy(m.buf[:], b), demand
	select {
	case queue <- m:
		return refusedNot
	default:
		e.spare.Put(m)
		return RefusedQueue
	}
}

// filterMessage decides whether the engine processes a message. If demand is true, it only
// answers with a cookie.
func (e *Engine) filterMessage(local *local, kind MessageType, from netip.Addr, b []byte) (demand bool, r Refusal) {
	if kind == CookieReply {
		if e.pendingHandshake(cookieReply(b).receiver()) == nil {
			return false, RefusedUnexpected
		}
		return false, refusedNot
	}
	if !local.checker.checkMAC1(b) {
		return false, RefusedMAC
	}
	now := e.clock()
	if kind == Initiation {
		if len(e.queue) >= loadedQueue {
			e.gate.load(e.gate.at(now))
		}
		r, demand = e.gate.initiation(local.checker, from, b, now)
		return demand, r
	}
	m := response(b)
	pending := e.pendingHandshake(m.receiver())
	if pending == nil || m.hasMAC2() {
		return false, RefusedUnexpected
	}
	return false, e.gate.response(pending, e.gate.at(now))
}

// receive processes one message of the queue.
func (e *Engine) receive(m *message) {
	b := m.buf[:m.n]
	switch MessageType(b[0]) {
	case Initiation:
		if m.demand {
			e.refuse(e.demandCookie(m.from, b))
		} else {
			e.refuse(e.takeInitiation(m.from, b))
		}
	case Response:
		e.refuse(e.takeResponse(m.from, b))
	case CookieReply:
		e.refuse(e.takeCookieReply(b))
	}
	e.spare.Put(m)
}

// demandCookie answers an initiation with a cookie, since its sender has not proven its
// address.
func (e *Engine) demandCookie(from netip.Addr, m initiation) Refusal {
	local := e.identity()
	if local == nil {
		return RefusedNoIdentity
	}
	e.cfg.Send(from, local.checker.reply(m, from, e.clock()))
	return RefusedCookie
}

// takeInitiation answers an initiation. Each check costs more than the one before: our
// static key and, under load, the address (both checked by the gate), the sender's static
// key, replay, and last the certificate. The sender's first datagram proves the epoch's key,
// which enters with the second message.
func (e *Engine) takeInitiation(from netip.Addr, m initiation) Refusal {
	local := e.identity()
	if local == nil {
		return RefusedNoIdentity
	}
	epoch, ok := e.epoch(m.epoch())
	if !ok {
		return RefusedEpoch
	}
	h, err := newHandshake(local.id, epoch, nil, e.cfg.random)
	if err != nil {
		return RefusedHandshake
	}
	p, err := h.readInitiation(m)
	if err != nil {
		return refusalOf(err)
	}
	e.mu.Lock()
	fresh := e.seen.fresh(h.remote(), p.time)
	e.mu.Unlock()
	if !fresh {
		return RefusedReplay
	}
	who, err := e.sender(p, local.id, h.remote())
	if err != nil {
		e.log.Debug("handshake refused", "from", from, "error", err)
		return RefusedIdentity
	}
	return e.respond(local, from, m, h, p, who)
}

// respond answers the initiation of a verified member and creates the session, which stays
// pending until the initiator's first datagram.
func (e *Engine) respond(local *local, from netip.Addr, m initiation, h *handshake, p payload, who Statement) Refusal {
	peer, index, r := e.admit(local, p, who)
	if r != refusedNot {
		return r
	}
	offered := p.policy.offer(aesInHardware())
	suite, ok := choose(offered, p.suites)
	if !ok {
		return RefusedSuite
	}
	answer := payloadOf(local.id, p.policy, offered|bySize)
	answer.suite = suite
	size := answer.fit(second)
	if size > len(m) {
		return RefusedChain // a response is never larger than its request
	}
	datagram, keys, err := h.writeResponse(index, m.sender(), answer, size)
	if err != nil {
		return RefusedChain
	}
	newMACWriter(who.Static).mark(datagram, e.clock())
	s, err := newSession(peer, agreed{
		suite: suite, theirs: p.suites, keys: keys, local: index, remote: m.sender(), epoch: h.epoch, addr: from,
	}, e.clock, e.cfg.ciphers)
	if err != nil {
		return RefusedSuite
	}
	s.pending.Store(true)
	if !e.enter(s, who) {
		return RefusedRevoked
	}
	e.cfg.Send(from, datagram)
	return refusedNot
}

// admit decides about the initiation of a verified member and remembers its time. It returns
// an index for the session.
func (e *Engine) admit(local *local, p payload, who Statement) (*Peer, uint32, Refusal) {
	now := e.clock()
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.revoked[who.NodeID] {
		return nil, 0, RefusedRevoked
	}
	if who.NodeID == local.id.state.NodeID {
		return nil, 0, RefusedNode
	}
	e.seen.enter(who.NodeID, who.Static, p.time)
	m := e.memberLocked(who.NodeID)
	if m == nil {
		return nil, 0, RefusedHalfOpen
	}
	peer := e.peer(m, p.policy)
	if peer.crosses(local.id.state.Static, who.Static, now) {
		return nil, 0, RefusedCrossing
	}
	if e.halfOpen >= maxHalfOpen && peer.pendingSession() == nil {
		return nil, 0, RefusedHalfOpen
	}
	e.cancelAttemptLocked(peer)
	return peer, e.newIndexLocked(), refusedNot
}

// crosses reports whether an initiation from the static key theirs crosses an attempt of ours
// that wins: for a few seconds, the attempt of the lower key does. An attempt to another, older
// key of the peer does not count.
func (p *Peer) crosses(ours, theirs [32]byte, now time.Time) bool {
	return p.try != nil && p.try.handshake != nil && p.try.target == theirs &&
		now.Sub(p.try.started) < crossingWindow && bytes.Compare(ours[:], theirs[:]) < 0
}

// enter adds a responder's session. It replaces one that the peer has not confirmed. It
// returns false if the node was removed meanwhile.
func (e *Engine) enter(s *Session, who Statement) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.revoked[who.NodeID] {
		return false
	}
	if old := s.peer.pendingSession(); old != nil {
		e.dropLocked(old)
	}
	s.who = who
	e.halfOpen++
	e.addLocked(s)
	e.kick() // to expire it if the peer never confirms
	return true
}

// takeResponse completes a handshake that this node started.
func (e *Engine) takeResponse(from netip.Addr, m response) Refusal {
	local := e.identity()
	if local == nil {
		return RefusedNoIdentity
	}
	e.mu.Lock()
	peer := e.initiated[m.receiver()]
	var try attempt
	if peer != nil {
		try = *peer.try
	}
	e.mu.Unlock()
	// After a snapshot was restored, the same response would yield the same keys again.
	if peer == nil || keylife.ClockJumped(try.sent, e.clock()) {
		return RefusedUnexpected
	}
	p, keys, err := try.handshake.readResponse(m)
	if err != nil {
		r := refusalOf(err)
		if r == RefusedPayload { // other errors: a forged message; the real response may still come
			e.fail(peer, try.index, r)
		}
		return r
	}
	who, r := e.checkResponse(local, peer, try, p)
	if r == refusedNot {
		r = e.complete(peer, try, who, agreed{
			suite: p.suite, theirs: p.suites, keys: keys, local: try.index, remote: m.sender(),
			epoch: try.handshake.epoch, initiator: true, addr: from,
		})
	}
	if r != refusedNot {
		e.fail(peer, try.index, r)
	}
	return r
}

// checkResponse checks the contents of a response against the initiation.
func (e *Engine) checkResponse(local *local, peer *Peer, try attempt, p payload) (Statement, Refusal) {
	who, err := e.sender(p, local.id, try.target)
	switch {
	case err != nil:
		e.log.Debug("handshake refused", "peer", peer.node, "error", err)
		return who, RefusedIdentity
	case who.NodeID != peer.node:
		return who, RefusedNode
	case p.policy != peer.policy || !try.offered.has(p.suite):
		return who, RefusedSuite
	}
	return who, refusedNot
}

// complete creates the initiator's session and sends a keepalive at once, which proves to the
// responder that this node has the keys.
func (e *Engine) complete(peer *Peer, try attempt, who Statement, a agreed) Refusal {
	s, err := newSession(peer, a, e.clock, e.cfg.ciphers)
	if err != nil {
		return RefusedSuite
	}
	e.mu.Lock()
	if e.revoked[who.NodeID] {
		e.mu.Unlock()
		return RefusedRevoked
	}
	if peer.try == nil || peer.try.index != try.index {
		e.mu.Unlock()
		return RefusedUnexpected // SetPeers or Revoke cancelled it
	}
	s.who = who
	e.addLocked(s)
	peer.establishLocked(s)
	e.mu.Unlock()
	e.log.Debug("session established", "peer", peer.node, "suite", s.suite, "epoch", s.epoch, "addr", a.addr)
	e.keepalive(s)
	e.changed(peer.node)
	e.kick() // to schedule its rekeying
	return refusedNot
}

// fail records that an initiation was answered without a session. The next one is sent when it
// is due.
func (e *Engine) fail(peer *Peer, index uint32, r Refusal) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.removePendingLocked(index)
	if peer.try != nil && peer.try.index == index {
		peer.try.handshake, peer.failure = nil, r
	}
}

// takeCookieReply stores a cookie. The first one of an attempt makes the next initiation go out
// at once.
func (e *Engine) takeCookieReply(m cookieReply) Refusal {
	e.mu.Lock()
	defer e.mu.Unlock()
	peer := e.initiated[m.receiver()]
	if peer == nil || !peer.macWriterFor(peer.try.target).take(m, e.clock()) {
		return RefusedUnexpected
	}
	if !peer.try.cookie {
		peer.try.cookie = true
		peer.try.tries-- // try the same key and address again
		peer.try.again = e.clock()
		e.kick()
	}
	return refusedNot
}

// refusalOf distinguishes malformed payloads from messages that do not decrypt.
func refusalOf(err error) Refusal {
	if errors.Is(err, errPayload) {
		return RefusedPayload
	}
	return RefusedHandshake
}
