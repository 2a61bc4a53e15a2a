package crypto

import (
	"bytes"
	"errors"
	"net/netip"
	"strconv"
	"testing"
	"time"

	"github.com/ovnd/ovnd/crypto/aead"
)

// heldHandshake returns two nodes, and a function that returns their next datagram. The test delivers it.
func heldHandshake(t *testing.T, cfg Config) (a, b *simNode, next func() []byte) {
	s := newSim(t, "a", "b")
	a, b = s.nodes[0], s.nodes[1]
	a.startWith(cfg)
	b.startWith(cfg)
	a.meetWith(Always)
	s.asked[[2]netip.Addr{a.addr, b.addr}] = HandshakeLen
	return a, b, func() (first []byte) {
		s.tap = func(_, _ netip.Addr, d []byte) bool {
			if first == nil {
				first = bytes.Clone(d)
			}
			return false
		}
		s.runUntilIdle()
		return first
	}
}

func TestStepsOfHandshake(t *testing.T) {
	a, b, next := heldHandshake(t, Config{})
	asked := next()
	b.receive(a.addr, asked)
	answer := next()
	if !a.engine.Awaits(asked) || !Answers(answer, asked) || Answers(asked, answer) {
		t.Error("the response does not match its initiation")
	}
	if tries, halfOpen := a.engine.Stats().Peers[0].Tries, b.engine.Stats().HalfOpen; tries != 1 || halfOpen != 1 || b.wake.IsZero() {
		t.Errorf("%d tries, %d half-open sessions, which expire at %v", tries, halfOpen, b.wake)
	}
	a.receive(b.addr, answer)
	confirmation := next()
	b.receive(a.addr, confirmation)
	if a.engine.Awaits(asked) || a.changed != 1 || b.changed != 1 || Index(confirmation) != a.sending(b).RemoteIndex() {
		t.Errorf("the initiation still waits: %t; %d and %d calls of Changed", a.engine.Awaits(asked), a.changed, b.changed)
	}
	if a.sim.run(time.Second); a.sending(b).Silence() != time.Second {
		t.Errorf("silence of %v, want 1s", a.sending(b).Silence())
	}
	b.engine.Revoke("a")
	a.sim.run(rejectAfter)
	if _, verified := b.engine.Verified("a"); a.changed != 2 || b.changed != 2 || verified || len(b.engine.seen.greatest)+len(b.engine.seen.keys) > 0 {
		t.Errorf("%d and %d calls of Changed; a revoked node is verified: %t, stamps %v", a.changed, b.changed, verified, b.engine.seen)
	}
}

// The engine makes a session's ciphers without its lock, so anything may happen meanwhile.
func TestChangesDuringHandshake(t *testing.T) {
	const atResponder, atInitiator = 1, 4 // numbers of ciphers
	fail := func(_, _ *simNode) error { return errors.ErrUnsupported }
	for _, c := range []struct {
		cipher int
		change func(a, b *simNode) error
		want   Refusal
	}{
		{atResponder, fail, RefusedSuite},
		{atInitiator, fail, RefusedSuite},
		{atResponder, func(_, b *simNode) error { b.engine.Revoke("a"); return nil }, RefusedRevoked},
		{atInitiator, func(a, _ *simNode) error { a.engine.Revoke("b"); return nil }, RefusedRevoked},
		{atInitiator, func(a, _ *simNode) error { a.engine.SetPeers(nil); return nil }, RefusedUnexpected},
	} {
		var a, b *simNode
		made := 0
		a, b, _ = heldHandshake(t, Config{ciphers: func(s Suite, key [keyLen]byte) (aead.AEAD, error) {
			cipher, err := s.aead(key)
			if made++; made == c.cipher {
				err = c.change(a, b)
			}
			return cipher, err
		}})
		if a.sim.run(time.Second / 2); a.sending(b) != nil || b.sending(a) != nil || a.refusals(c.want)+b.refusals(c.want) == 0 {
			t.Errorf("cipher %d: want the refusal %q and no session: %+v, %+v", c.cipher, c.want, a.engine.Stats(), b.engine.Stats())
		}
	}
}

func TestQueuedMessagesNeedAnIdentity(t *testing.T) {
	for _, waiting := range []string{"initiation", "initiation under load", "response"} {
		from, to, next := heldHandshake(t, Config{})
		if waiting == "initiation under load" {
			to.engine.gate.load(0)
		}
		if to.receive(from.addr, next()); waiting == "response" {
			from, to = to, from
			to.receive(from.addr, next())
		}
		if to.identity = nil; next() != nil || to.refusals(RefusedNoIdentity) != 1 {
			t.Errorf("%s: refusals %v", waiting, to.engine.Stats().Refused)
		}
	}
}

func TestCookieOutlivesCertificate(t *testing.T) {
	a, b, next := heldHandshake(t, Config{})
	b.engine.gate.load(0)
	b.receive(a.addr, next())
	cookie := next()
	a.receive(b.addr, append(bytes.Clone(cookie[:len(cookie)-1]), ^cookie[len(cookie)-1]))
	if next() != nil || a.refusals(RefusedUnexpected) != 1 {
		t.Error("a damaged cookie was accepted")
	}
	a.receive(b.addr, cookie)
	b.identity, _ = b.identity.keys.Identify(b.identity.Credentials())
	b.receive(a.addr, next())
	if kind, _ := ParseType(next()); kind != Response || a.engine.Stats().Peers[0].Tries != 1 {
		t.Errorf("the answer has the type %d; %+v", kind, a.engine.Stats())
	}
}

func TestUnusableInitiations(t *testing.T) {
	for want, change := range map[Refusal]func(*payload, *simNode){
		RefusedSuite:    func(p *payload, _ *simNode) { p.suites = 0 },
		RefusedIdentity: func(p *payload, _ *simNode) { p.chain = [][]byte{[]byte("no certificate")} },
		RefusedPayload:  func(p *payload, _ *simNode) { p.statement.Signature = make([]byte, MaxSignatureLen+1) },
		RefusedHalfOpen: func(_ *payload, b *simNode) {
			for i := range maxMembers {
				b.engine.members[strconv.Itoa(i)] = &member{info: new(PeerInfo)}
			}
			b.engine.Peer("no room", Auto).Want()
		},
	} {
		s := newSim(t, "a", "b")
		a, b := s.nodes[0], s.nodes[1]
		p := payloadOf(a.identity, Auto, Auto.offer(true))
		change(&p, b)
		h, _ := newHandshake(a.identity, testEpochs(2)[0], b.identity.state.Static[:], nil)
		m, _ := h.writeInitiation(1, p, MaxHandshakeLen)
		b.receive(a.addr, remac(b.identity.state.Static, m))
		if s.datagramsIn(time.Second) != 0 || b.refusals(want) != 1 {
			t.Errorf("refusals %v, want %s", b.engine.Stats().Refused, want)
		}
	}
}

// Gossip may announce any key. X25519 refuses one of low order.
func TestNoInitiationToWeakKey(t *testing.T) {
	a, b, next := heldHandshake(t, Config{})
	a.engine.SetPeers([]PeerInfo{{NodeID: "b", Static: [32]byte{1}, Addr: b.addr, Policies: []Policy{Auto}}})
	if next() != nil || a.engine.Stats().Peers[0].Failure != RefusedNoStaticKey || a.refusals(RefusedNoStaticKey) != 1 {
		t.Errorf("%+v", a.engine.Stats())
	}
}
