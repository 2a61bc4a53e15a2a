package crypto

import "time"

// An Upkeep says when the engine keeps sessions with a peer.
type Upkeep uint8

const (
	// Always keeps sessions ahead of need, with keepalives and rekeying.
	Always Upkeep = iota
	// OnDemand makes a session when a packet needs one. A session that carries nothing rests:
	// it sends no keepalives, gets no new keys, and expires.
	OnDemand
	// ProveOnce is like OnDemand, but also makes one handshake for each static key that gossip
	// announces, so that [Engine.Verified] knows the peer.
	ProveOnce
	// Watch is like Always, but keeps [Engine.Alive] true without gaps even if the peer's end
	// of the session rests.
	Watch
)

const (
	restAfter    = 10 * time.Second        // without data in either direction
	wakeTimeout  = 1500 * time.Millisecond // silence after a rest: the peer may have dropped the session
	watchTimeout = 11 * time.Second        // silence of a watched peer; above two keepalive intervals

	gapTime      = keepaliveInterval + time.Second // silence for which this node's own pause may be the reason
	backlogTime  = time.Second                     // in which a node reads what has waited in its socket
	proofTimeout = 3 * time.Second                 // for a handshake that shows that the backlog's sender still lives
)

// use records that a session with the peer carries data. It costs one atomic load, except for the
// first call after each round.
func (p *Peer) use() {
	if p.used.Load() {
		return
	}
	p.used.Store(true)
	if p.resting.Load() {
		p.kick()
	}
}

// upkeep returns the peer's Upkeep. A node that gossip does not name yet may be of any version.
func (p *Peer) upkeep() Upkeep {
	if p.member.info == nil {
		return Always
	}
	return p.member.info.Upkeep
}

// needsProof reports whether a peer that could rest needs a handshake for its present key first.
func (p *Peer) needsProof() bool {
	return p.upkeep() == ProveOnce && p.named() && p.proved != p.member.info.Static
}

// updateRestLocked lets an unused peer rest, and wakes a used one.
func (p *Peer) updateRestLocked(r *round) {
	rested := p.resting.Load()
	p.resting.Store(true) // before used is read: a concurrent use then kicks the engine
	if p.used.Swap(false) {
		p.lastUsed = r.now
	}
	end := p.lastUsed.Add(restAfter)
	lazy := p.upkeep() == OnDemand || p.upkeep() == ProveOnce
	if lazy && !r.now.Before(end) && !p.needsProof() && !p.confirming(r.now) {
		return
	}
	p.resting.Store(false)
	if rested {
		p.woke = r.now
	}
	if lazy && r.now.Before(end) {
		r.by(end)
	}
}

// confirming reports whether one end of a new session still waits for the other's first datagram.
func (p *Peer) confirming(now time.Time) bool {
	s := p.sending.Load()
	switch {
	case s == nil || now.Sub(s.created) >= pendingTimeout:
		return false
	case s.initiator:
		return s.heard.Load() == 0
	}
	return s.next.Load() == 0
}

// lastAlive returns the time from which a peer's silence counts.
//
// Datagrams wait in the socket while this node is paused, and their sender may die meanwhile. So if a watched peer's
// last datagrams came in one burst after a gap, its silence counts from the beginning of the gap. That starts a
// handshake. A live peer must have time to answer it, so the burst always keeps the peer alive for proofTimeout.
func (p *Peer) lastAlive(s *Session) time.Time {
	heard, gapEnd := s.lastHeard(), time.Duration(s.gapEnd.Load())
	isBacklog := gapEnd != 0 && heard.Sub(s.created) < gapEnd+backlogTime
	if p.upkeep() != Watch || !isBacklog {
		return heard
	}
	return s.created.Add(max(time.Duration(s.gapBegin.Load()), gapEnd+proofTimeout-silenceTimeout))
}

// silenceEnd returns when the peer's silence in a session calls for a new handshake.
func (p *Peer) silenceEnd(s *Session) time.Time {
	heard := s.lastHeard()
	end := heard.Add(s.silence())
	switch {
	case p.upkeep() == Watch:
		return p.lastAlive(s).Add(min(s.silence(), watchTimeout))
	case heard.Before(p.woke.Add(-keepaliveInterval)):
		return p.woke.Add(wakeTimeout)
	}
	return end
}

// dropRestingLocked closes the resting sessions of a node that were made with another key than
// gossip announces now. The node has probably restarted, and its next packet would be lost.
func (e *Engine) dropRestingLocked(p *Peer, static [32]byte) {
	for s := p.sending.Load(); s != nil && p.resting.Load() && s.who.Static != static; s = p.sending.Load() {
		e.dropLocked(s)
	}
}

// Awaits reports whether a datagram is an initiation of this node that is still unanswered.
func (e *Engine) Awaits(datagram []byte) bool {
	kind, ok := ParseType(datagram)
	return ok && kind == Initiation && e.pendingHandshake(initiation(datagram).sender()) != nil
}

// Answers reports whether a datagram is the response to an initiation.
func Answers(datagram, initiationDatagram []byte) bool {
	kind, ok := ParseType(datagram)
	asked, askedOK := ParseType(initiationDatagram)
	return ok && askedOK && kind == Response && asked == Initiation &&
		response(datagram).receiver() == initiation(initiationDatagram).sender()
}
