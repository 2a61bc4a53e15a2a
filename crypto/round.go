package crypto

import (
	"context"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"
)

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

// checkLocked adds the tasks that are due for p to r. The caller holds the lock.
func (e *Engine) checkLocked(r *round, p *Peer) {
	e.expireLocked(r, p)
	p.updateRestLocked(r)
	if !p.needs(r) {
		e.cancelAttemptLocked(p)
	} else if p.try == nil || !r.now.Before(p.try.again) {
		if p.member.verified != nil {
			r.due = append(r.due, p)
		} else {
			r.strangers = append(r.strangers, p)
		}
	} else {
		r.by(p.try.again)
	}
	if s := p.sending.Load(); s != nil && !p.resting.Load() && s.quiet(r) {
		r.keepalives = append(r.keepalives, s)
	}
}

// expireLocked closes sessions that are too old.
func (e *Engine) expireLocked(r *round, p *Peer) {
	for _, s := range slices.Clone(p.sessions) {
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

// needs reports whether to initiate a new session now.
func (p *Peer) needs(r *round) bool {
	if !p.wants(r) {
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

// wants reports whether a session with the peer is wanted and its address is known.
func (p *Peer) wants(r *round) bool {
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
	return p.member.info != nil && (wanted || p.named() && !p.resting.Load())
}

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

// quiet reports whether a keepalive is due because nothing was sent for some time.
func (s *Session) quiet(r *round) bool {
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
		s.quietNext++ // counts the keepalive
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
	try := *p.try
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
	ok := p.try != nil && p.try.index == try.index
	if ok {
		p.try.handshake = h
		e.addPendingLocked(try.index, p)
	}
	e.mu.Unlock()
	if ok {
		e.cfg.Send(try.addr, datagram)
	}
	return again
}

// prepareLocked starts or continues an attempt. It selects the epoch, and the peer's key and address,
// for the next initiation. The caller holds the lock.
func (e *Engine) prepareLocked(p *Peer, local *local, now time.Time) (again time.Time, epoch Epoch, r Refusal) {
	if p.try == nil {
		p.try = &attempt{started: now}
	}
	t := p.try
	e.removePendingLocked(t.index)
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
	// Try all combinations: each key at each address, under each epoch.
	turn := t.tries
	t.target, turn = keys[turn%len(keys)], turn/len(keys)
	t.addr, turn = addrs[turn%len(addrs)], turn/len(addrs)
	epoch = epochs[turn%len(epochs)]
	t.tries++
	t.index = e.newIndexLocked()
	t.offered = p.policy.offer(aesInHardware())
	return t.again, epoch, refusedNot
}

// writeInitiation returns the next initiation of an attempt, without its MACs. About every third
// has the maximum size, so that a responder with a long certificate chain can answer. The pattern
// does not coincide with that of keys, addresses and epochs.
func (e *Engine) writeInitiation(id *Identity, epoch Epoch, policy Policy, try attempt) (*handshake, initiation, Refusal) {
	h, err := newHandshake(id, epoch, try.target[:], e.cfg.random)
	if err != nil {
		return nil, nil, RefusedHandshake
	}
	p := payloadOf(id, policy, try.offered|bySize)
	p.time = e.stamps.next(e.clock())
	size := p.fit(first)
	if n := try.tries - 1; (n+n/3)%3 == 2 {
		size = MaxHandshakeLen
	}
	m, err := h.writeInitiation(try.index, p, size)
	if err != nil {
		return nil, nil, RefusedChain
	}
	return h, m, refusedNot
}
