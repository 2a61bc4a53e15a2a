package crypto

import (
	"context"
	"errors"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"
)

/* The engine's timers

Sessions expire, keys have to be replaced, lost initiations have to be repeated, and quiet sessions need keepalives.
The engine has one timer for all of these. When it fires, or when a kick wakes the engine, a round derives all due work
from the present state of every Peer. So no change of state has to cancel a timer, and an extra round does no harm.

A missing round does. So each function that finds a deadline still ahead must pass it to round.by, which keeps the
earliest one for the timer. That is why the predicates in this file take the round. And a change outside a round that
brings a deadline forward needs a kick: Run starts no round just because a message has arrived.

A round has two phases:

 1. With the engine's lock, it closes old sessions and lists the work (checkLocked).
 2. Without the lock, it sends keepalives, reports ended sessions, and sends initiations.

The second phase calls the functions of Config and does public-key operations. It must not hold the lock, because
the data plane takes that lock to confirm a session. So an attempt can be cancelled while its initiation is being
written, and initiate has to check for that.

A peer with which a session is wanted gets an initiation for any of these reasons:

	there is no session to send with
	the session has sealed so many datagrams that its suite asks for a new key
	the peer has been silent for too long, and may have lost its keys (silenceEnd)
	gossip has announced a new key or address, and the session is at least renewAfter old
	the session has reached its rekeyAge

An initiator that gets no answer cannot tell why. The peer may have another static key or another address, or may
lack the swarm's key of that epoch. So the initiations of one attempt go through all combinations, with exponential
backoff. doc.go has the states of a session, and rest.go says when a peer needs none. */

// A round checks every Peer once. It collects the work that must wait until the engine's lock
// is released.
type round struct {
	now        time.Time
	next       time.Time // when to run the next round; zero: when kicked
	due        []*Peer   // peers to send an initiation to
	strangers  []*Peer   // the same, for nodes that have not authenticated yet
	keepalives []*Session
	ended      []string // nodes that lost a session
}

// by schedules the next round at t at the latest.
func (r *round) by(t time.Time) {
	if r.next.IsZero() || t.Before(r.next) {
		r.next = t
	}
}

// round does everything that is due and returns when to run again; zero: when kicked. Between
// initiations it processes messages, since answers arrive meanwhile.
func (e *Engine) round(ctx context.Context) time.Time {
	r := &round{now: e.clock()}
	e.mu.Lock()
	for _, p := range e.allLocked() {
		e.checkLocked(r, p)
	}
	e.mu.Unlock()
	for _, s := range r.keepalives {
		e.keepalive(s)
	}
	for _, node := range r.ended {
		e.changed(node)
	}
	for _, p := range r.due {
		if ctx.Err() != nil {
			break
		}
		r.by(e.initiate(p))
		e.handleWaiting(messagesBetween)
	}
	// Any member can invent nodes in gossip, at the address of a victim. So strangers go last, and at a limited rate.
	for _, p := range r.strangers {
		if ctx.Err() != nil {
			break
		}
		if now := e.clock(); !e.calls.allow(callsPerSecond, callsPerSecond, e.gate.at(now)) {
			r.by(now.Add(callsInterval))
			break
		}
		r.by(e.initiate(p))
		e.handleWaiting(messagesBetween)
	}
	return r.next
}

// handleWaiting processes up to n queued messages.
func (e *Engine) handleWaiting(n int) {
	for range n {
		select {
		case m := <-e.queue:
			e.receive(m)
		case m := <-e.cookies:
			e.receive(m)
		default:
			return
		}
	}
}

// checkLocked adds the work that is due for p to r. Expiry and rest come first, because they decide whether p still has
// a session, and whether it wants one.
func (e *Engine) checkLocked(r *round, p *Peer) {
	e.expireLocked(r, p)
	p.updateRestLocked(r)
	switch {
	case !p.needsHandshakeLocked(r):
		e.cancelAttemptLocked(p)
	case p.try != nil && r.now.Before(p.try.again):
		r.by(p.try.again)
	case p.member.verified != nil:
		r.due = append(r.due, p)
	default:
		r.strangers = append(r.strangers, p)
	}
	if s := p.sending.Load(); s != nil && !p.resting.Load() && s.keepaliveDueLocked(r) {
		r.keepalives = append(r.keepalives, s)
	}
}

// expireLocked removes the sessions that are too old, that were never confirmed in time, or that the packet path has
// closed. It reports only the end of a confirmed session, because a pending one was never usable.
func (e *Engine) expireLocked(r *round, p *Peer) {
	for _, s := range slices.Clone(p.sessions) { // dropLocked changes the list
		end := s.created.Add(rejectAfter)
		if s.pending.Load() {
			end = s.created.Add(pendingTimeout)
		}
		if r.now.Before(end) && !s.closed.Load() && !s.outlived(r.now) {
			r.by(end)
			continue
		}
		confirmed := !s.pending.Load()
		e.dropLocked(s)
		if confirmed {
			r.ended = append(r.ended, p.node)
		}
	}
}

// needsHandshakeLocked reports whether this node should initiate a new session with p now.
func (p *Peer) needsHandshakeLocked(r *round) bool {
	if !p.wantsSessionLocked(r) {
		return false
	}
	if s := p.pendingSession(); s != nil {
		// The peer has initiated one, and is about to confirm it.
		if t := s.created.Add(confirmTimeout); r.now.Before(t) {
			r.by(t)
			return false
		}
	}
	s := p.sending.Load()
	if s == nil || s.used() >= s.limits.Rekey {
		return true
	}
	t := p.silenceEnd(s)
	if renew := s.created.Add(renewAfter); p.renew && renew.Before(t) {
		t = renew
	}
	if age := s.created.Add(s.rekeyAge()); age.Before(t) {
		t = age
	}
	if r.now.Before(t) {
		r.by(t)
		return false
	}
	return true
}

// wantsSessionLocked reports whether a session with the peer is wanted and its address is known. A session is wanted
// for wantedTTL after [Peer.Want], and as long as [Engine.SetPeers] names a peer that does not rest.
func (p *Peer) wantsSessionLocked(r *round) bool {
	wanted := p.wanted.Load()
	if wanted {
		if p.wantedAt.IsZero() {
			p.wantedAt = r.now
		}
		if t := p.wantedAt.Add(wantedTTL); r.now.Before(t) {
			r.by(t)
		} else {
			p.wantedAt = time.Time{}
			p.wanted.Store(false) // callers that still want it call Want again
		}
	}
	if p.member.info == nil {
		return false // no address is known
	}
	if wanted {
		return true
	}
	return p.named() && !p.resting.Load()
}

// rekeyAge returns the age at which this end replaces the session. The responder waits longer than the initiator, so
// that the two do not initiate at the same time.
func (s *Session) rekeyAge() time.Duration {
	if s.initiator {
		return rekeyAfter
	}
	return rekeyLate
}

// silence returns how long the peer may be silent. It is short for an initiator's new session,
// because a responder answers the first datagram at once.
func (s *Session) silence() time.Duration {
	if s.initiator && s.heard.Load() == 0 {
		return unheardTimeout
	}
	return silenceTimeout
}

// lastHeard returns when the peer last authenticated itself, with a datagram or its response.
func (s *Session) lastHeard() time.Time { return s.created.Add(time.Duration(s.heard.Load())) }

// keepaliveDueLocked reports whether the session has sent nothing for a whole interval. The caller must then send a
// keepalive.
//
// The packet path does not record when it sends. Instead, the engine compares the session's send counter with its value
// one interval ago. So up to two intervals can pass between the last datagram and the first keepalive.
func (s *Session) keepaliveDueLocked(r *round) bool {
	each := keepaliveInterval
	if s.initiator && s.heard.Load() == 0 {
		each = confirmInterval // the first datagram, which confirms the session, may be lost
	}
	if t := s.quietSince.Add(each); r.now.Before(t) {
		r.by(t)
		return false
	}
	sent := s.next.Load()
	quiet := sent == s.quietNext
	s.quietSince, s.quietNext = r.now, sent
	if quiet {
		s.quietNext++ // the keepalive takes a counter too, and must not look like traffic next time
	}
	r.by(r.now.Add(each))
	return quiet
}

// keepalive sends an empty datagram.
func (e *Engine) keepalive(s *Session) {
	if counter, ok := s.reserve(1); ok {
		datagram := make([]byte, Overhead)
		s.Seal(datagram, len(datagram), counter)
		e.cfg.Send(s.Addr(), datagram)
	}
}

// initiate sends an initiation, and returns when the next one is due.
func (e *Engine) initiate(p *Peer) time.Time {
	now := e.clock()
	local := e.identity()
	e.mu.Lock()
	again, epoch, r := e.prepareLocked(p, local, now)
	if r != refusedNot || p.member.info == nil {
		p.failure = r
		e.mu.Unlock()
		e.refuse(r)
		return again
	}
	try := *p.try // a copy, for use without the lock
	marker := p.macWriterFor(try.target)
	e.mu.Unlock()

	h, datagram, r := e.writeInitiation(local.id, epoch, p.policy, try)
	if r != refusedNot {
		e.mu.Lock()
		p.failure = r
		e.mu.Unlock()
		e.refuse(r)
		return again
	}
	marker.mark(datagram, e.clock())
	e.mu.Lock()
	// A confirmed session, SetPeers or Revoke may have cancelled the attempt meanwhile.
	stillCurrent := p.try != nil && p.try.index == try.index
	if stillCurrent {
		p.try.handshake = h
		e.addPendingLocked(try.index, p)
	}
	e.mu.Unlock()
	if stillCurrent {
		e.cfg.Send(try.addr, datagram)
	}
	return again
}

// prepareLocked starts or continues an attempt. It selects the epoch, and the peer's key and address,
// for the next initiation. It sets the time of the retry even if it refuses, because the engine would
// otherwise run rounds without a pause.
func (e *Engine) prepareLocked(p *Peer, local *local, now time.Time) (again time.Time, epoch Epoch, r Refusal) {
	if p.try == nil {
		p.try = &attempt{started: now}
	}
	t := p.try
	e.removePendingLocked(t.index) // only the latest initiation can be answered
	t.handshake = nil
	wait := min(maxRetryDelay, minRetryDelay<<min(t.tries, 8)) + rand.N(retryJitter)
	t.sent, t.again = now, now.Add(wait)
	if local == nil {
		return t.again, Epoch{}, RefusedNoIdentity
	}
	if e.revoked[p.node] {
		return t.again, Epoch{}, RefusedRevoked
	}
	epochs := tryOrder(e.epochs)
	if len(epochs) == 0 {
		return t.again, Epoch{}, RefusedNoKey
	}
	if p.member.info == nil {
		return t.again, Epoch{}, refusedNot
	}
	keys := p.member.targets()
	if len(keys) == 0 {
		return t.again, Epoch{}, RefusedNoStaticKey
	}
	addrs := []netip.Addr{p.member.info.Addr}
	if s := p.sending.Load(); s != nil && s.Addr() != addrs[0] {
		addrs = append(addrs, s.Addr()) // the peer may have moved before gossip announces it
	}
	// Count through all combinations like an odometer: the key changes with each try, the address after all keys,
	// and the epoch after all addresses.
	turn := t.tries
	t.target = keys[turn%len(keys)]
	turn /= len(keys)
	t.addr = addrs[turn%len(addrs)]
	turn /= len(addrs)
	epoch = epochs[turn%len(epochs)]
	t.tries++
	t.index = e.newIndexLocked()
	t.offered = p.policy.offer(aesInHardware())
	return t.again, epoch, refusedNot
}

// writeInitiation returns the next initiation of an attempt, without its MACs.
func (e *Engine) writeInitiation(id *Identity, epoch Epoch, policy Policy, try attempt) (*handshake, initiation, Refusal) {
	h, err := newHandshake(id, epoch, try.target[:], e.cfg.random)
	if err != nil {
		return nil, nil, RefusedHandshake
	}
	p := payloadOf(id, policy, try.offered|bySize)
	p.time = e.stamps.next(e.clock())
	size := p.fit(first)
	if isPaddedTry(try.tries - 1) {
		size = MaxHandshakeLen
	}
	m, err := h.writeInitiation(try.index, p, size)
	switch {
	case errors.Is(err, errTooLong):
		return nil, nil, RefusedChain
	case err != nil: // gossip may announce any key, and X25519 refuses one of low order
		return nil, nil, RefusedNoStaticKey
	}
	return h, m, refusedNot
}

// isPaddedTry reports whether initiation n of an attempt, counted from 0, is padded to the maximum size. A response is
// never larger than its initiation, so a responder with a long certificate chain can answer only a padded one.
//
// One of each three initiations is padded, at a position that shifts: 2, 4, 6, 11, 13, 15 and so on. With three epochs,
// padding every third initiation could always meet the same epoch, which the responder may lack.
func isPaddedTry(n int) bool { return (n+n/3)%3 == 2 }
