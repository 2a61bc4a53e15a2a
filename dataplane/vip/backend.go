package vip

import (
	"bytes"
	"math/rand/v2"
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// selectBackend creates a flow to the next backend. It returns nil if the proxy
// must carry the flow. t.mu is held.
func (t *Table) selectBackend(frame []byte, p *packet, k *key, a Attempt) *flow {
	backend, _ := a.Next()
	if backend == nil {
		return nil
	}
	f := &flow{attempt: a}
	if p.Protocol == encap.ProtocolTCP {
		f.isn = p.TCP().Seq()
		f.keepSYN(frame)
	} else {
		f.state.Store(open)
	}
	f = t.flowTo(f, *k, backend, false)
	if f == nil {
		return nil
	}
	if !k.IsTCP() {
		backend.Opened()
	}
	return f
}

// flowTo creates a flow from k to backend and copies the state of the flow like.
// With newPort it gets another source port than the client's. flowTo returns nil if
// no port is free, or if the backend's address is of the other family. The caller
// holds t.mu.
func (t *Table) flowTo(like *flow, k key, backend Backend, newPort bool) *flow {
	f := &flow{
		table: t, outKey: k, backend: backend, attempt: like.attempt, isn: like.isn, syn: like.syn,
		asked: time.Now(), remaps: like.remaps, silent: like.silent,
	}
	client, service := k.Local(), k.Remote()
	to := netip.AddrPortFrom(backend.Addr(), service.Port())
	if to.Addr().Is4() != client.Addr().Is4() {
		return nil
	}
	from, ok := t.sourcePort(client, to, k.Protocol, newPort)
	if !ok {
		return nil
	}
	f.setNAT(client, service, from, to)
	f.faulted = t.hasFault(f)
	f.state.Store(like.state.Load() &^ (ended | replied))
	f.ack.Store(like.ack.Load())
	f.lastSeen.Store(t.tables.clock.Load())
	return f
}

// setNAT sets up NAT: packets client→service leave as from→to.
func (f *flow) setNAT(client, service, from, to netip.AddrPort) {
	f.inKey = flowtrack.KeyOf(f.outKey.Protocol, from, to)
	f.outHash, f.inHash = f.outKey.Hash(f.table.tables.seed), f.inKey.Hash(f.table.tables.seed)
	before, after := netip.AddrPortFrom(service.Addr(), client.Port()), netip.AddrPortFrom(to.Addr(), from.Port())
	f.toBackend, f.toClient = flowtrack.NewRewrite(before, after), flowtrack.NewRewrite(after, before)
}

// sourcePort returns the source address and port for a client's flow. It is the
// client's own port, unless another flow to the same destination uses it or newPort is
// set.
func (t *Table) sourcePort(client, to netip.AddrPort, protocol uint8, newPort bool) (netip.AddrPort, bool) {
	from := client
	var second netip.AddrPort // used if there is no better one
	for range maxPorts {
		if !newPort {
			free, recent := t.portFree(from, to, protocol)
			switch {
			case free && !recent:
				return from, true
			case free && from != client:
				second = from
			}
		}
		newPort = false
		from = netip.AddrPortFrom(client.Addr(), uint16(firstClientPort+rand.IntN(1<<16-firstClientPort)))
	}
	return second, second.IsValid()
}

// portFree reports whether the table has no flow between two ends. recent is true if
// the sandbox may nevertheless have a direct one. For a sandbox that sends datagrams to
// many addresses, it is true for all ports.
func (t *Table) portFree(from, to netip.AddrPort, protocol uint8) (free, recent bool) {
	k := flowtrack.KeyOf(protocol, from, to)
	hash := k.Hash(t.tables.seed)
	if f := t.index.Load().find(&k, hash); f != nil {
		return false, false
	}
	return true, !k.IsTCP() && t.sentRecently(hash)
}

// keepSYN keeps a copy of a SYN, which ends with frame.
func (f *flow) keepSYN(frame []byte) {
	f.syn = nil
	if len(frame) <= maxSYN {
		f.syn = bytes.Clone(frame)
	}
}

// repeatedSYN handles a SYN that the client repeats because there was no answer. If the
// present backend has had enough time, the next one gets the SYN. done is false if the
// SYN goes to the present backend again.
func (t *Table) repeatedSYN(f *flow, frame []byte, p *packet) (v Verdict, done bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.find(&f.outKey) != f {
		return Consumed, true // another backend got the SYN a moment ago
	}
	f.keepSYN(frame)
	if t.retriesUnderFault(f) {
		return Pass, false
	}
	if !f.failed && time.Since(f.asked) < t.answerTimeout(f) {
		return Pass, false
	}
	next, selected := t.nextBackend(f, true)
	switch {
	case next != nil:
		next.retryLater()
		next.toBackend.Apply(&p.Parsed, flowtrack.Dst)
		return Translated, true
	case selected == ownBackend:
		return Pass, true // unchanged, to the proxy
	case selected == noBackend && !f.failed && f.backend.Serving() && time.Since(f.asked) < lastWait:
		f.waitForLast()
	case selected == noBackend && t.giveUp(f):
		return Consumed, true
	}
	return Pass, false
}

// hasFault reports whether a fault applies to the SYN of f or to its answer.
func (t *Table) hasFault(f *flow) bool {
	return t.tables.hasFault != nil && f.outKey.IsTCP() && t.tables.hasFault(t.owner, f.inKey.Local(), f.inKey.Remote())
}

// retriesUnderFault reports whether a repeated SYN stays with f's backend, because it or the previous one
// has met a fault. t.mu is held.
func (t *Table) retriesUnderFault(f *flow) bool {
	was := f.faulted
	f.faulted = t.hasFault(f)
	if !was && !f.faulted {
		return false
	}
	f.asked = time.Now()
	return true
}

// answerTimeout returns how long f's backend may take to answer a SYN.
func (t *Table) answerTimeout(f *flow) time.Duration {
	guest, ok := f.backend.(interface{ IsGuest() bool })
	switch awaits := t.tables.awaitsSession; {
	case awaits != nil && awaits(t.owner, f.backend.Addr()):
		return sessionWait
	case f.silent > 0 && ok && guest.IsGuest(): // its manager may be paused, and would pass each SYN to an application later
		return sessionWait
	case f.silent > 0:
		return max(retryWait>>(f.silent-1), minRetryWait)
	}
	return answerWait
}

// retryLater queues a job that tries the next backend if f's does not answer in time.
// So a client waits for two unresponsive backends hardly longer than for one. Its own
// SYNs come only after 1 and 3 s. t.mu is held.
func (f *flow) retryLater() {
	time.AfterFunc(f.table.answerTimeout(f), func() {
		if f.state.Load()&(open|ended) == 0 {
			f.report(unanswered)
		}
	})
}

// waitForLast queues a job that resets the client when f's backend has been silent for lastWait. The client's own
// SYNs come at times that depend on its kernel. t.mu is held.
func (f *flow) waitForLast() {
	if f.isLast {
		return
	}
	f.isLast = true
	time.AfterFunc(lastWait-time.Since(f.asked), func() {
		if f.state.Load()&(open|ended) == 0 {
			f.report(overdue)
		}
	})
}

// A selection says why nextBackend returned no flow.
type selection uint8

const (
	noBackend         selection = iota // none is left
	ownBackend                         // the client itself: the proxy carries the flow
	answeredMeanwhile                  // f's backend has answered
)

// nextBackend replaces f, whose backend refused the SYN or did not answer, by a flow to
// the next one. t.mu is held.
func (t *Table) nextBackend(f *flow, silent bool) (*flow, selection) {
	backend, own := f.attempt.Next()
	switch {
	case backend == nil && !own:
		return nil, noBackend
	case f.outKey.IsTCP() && !f.endUnanswered():
		return nil, answeredMeanwhile
	}
	f.markFailed(silent)
	f.remaps = 0
	if silent {
		f.silent++
	}
	if backend != nil {
		if next := t.flowTo(f, f.outKey, backend, false); next != nil {
			t.replace(f, next)
			return next, noBackend
		}
	}
	t.remove(f)
	return nil, ownBackend
}

// markFailed reports to the backend, once, that it did not accept the flow.
func (f *flow) markFailed(silent bool) {
	if !f.failed {
		f.failed = true
		f.backend.Failed(silent)
	}
}

// giveUp ends a flow that no backend has accepted, so that the client gets a reset. It
// returns false if a backend has answered in the meantime. t.mu is held.
func (t *Table) giveUp(f *flow) bool {
	if !f.endUnanswered() {
		return false
	}
	f.markFailed(true)
	f.attempt.Exhausted()
	t.remove(f)
	select {
	case t.tables.jobs <- Job{flow: f, why: exhausted}:
	default: // the client sends its SYN again
	}
	return true
}
