package crypto

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestSessionBothWays(t *testing.T) {
	for _, policy := range []Policy{Auto, OnlyChaCha20Poly1305, OnlyAES256GCM} {
		s := newSim(t, "a", "b")
		a, b := s.nodes[0], s.nodes[1]
		s.meet(policy)
		s.connected(policy)
		for i := range 10 {
			a.send(b, policy, fmt.Sprint("to b ", i))
			b.send(a, policy, fmt.Sprint("to a ", i))
		}
		s.run(time.Second)
		if len(a.got) != 10 || len(b.got) != 10 {
			t.Fatalf("%v: %d and %d of 10 texts arrived", policy, len(a.got), len(b.got))
		}
		want := AES256GCM
		if policy == OnlyChaCha20Poly1305 || policy == Auto && !aesInHardware() {
			want = ChaCha20Poly1305
		}
		if got := a.engine.Peer("b", policy).Sending().Suite(); got != want {
			t.Errorf("%v: unexpected suite %v", policy, got)
		}
		if !a.engine.Alive("b") || a.engine.Alive("c") {
			t.Error("Alive is wrong for b or c")
		}
		if st, ok := a.engine.Verified("b"); !ok || st.Static != b.identity.state.Static || st.Record != b.identity.state.Record {
			t.Error("Verified does not return b's statement")
		}
	}
}

func TestHandshakeProvesTheRole(t *testing.T) {
	s := newSim(t, "a", "b")
	a, b := s.nodes[0], s.nodes[1]
	b.cred = s.ca.credentials(t, "b", roleManager)
	b.start()
	s.meet(Auto)
	s.connected(Auto)
	if !a.engine.IsManager("b") || b.engine.IsManager("a") || a.engine.IsManager("c") {
		t.Error("only b is a manager")
	}
}

// traffic sends a number of different texts per second between all nodes.
type traffic struct {
	sim  *sim
	sent int
	lost int // there was no session to send them with
}

func (f *traffic) run(d time.Duration, every time.Duration) {
	for end := f.sim.now.Add(d); f.sim.now.Before(end); f.sim.run(every) {
		for _, a := range f.sim.nodes {
			for _, b := range f.sim.nodes {
				if a == b {
					continue
				}
				f.sent++
				if !a.send(b, Auto, fmt.Sprint("text ", f.sent)) {
					f.lost++
				}
			}
		}
	}
}

// check fails the test unless each text arrived exactly once.
func (f *traffic) check(t *testing.T) {
	t.Helper()
	f.sim.run(time.Second)
	if f.lost > 0 {
		t.Errorf("no session for %d of %d texts", f.lost, f.sent)
	}
	came := 0
	for _, n := range f.sim.nodes {
		for text, times := range n.got {
			if came++; times != 1 {
				t.Errorf("%q arrived %d times, want once", text, times)
			}
		}
	}
	if came+f.lost != f.sent {
		t.Errorf("%d of %d texts arrived", came, f.sent)
	}
}

// TestRotations changes epochs a hundred times, each node a step after the previous
// one, while sessions are rekeyed and datagrams are reordered and duplicated.
func TestRotations(t *testing.T) {
	s := newSim(t, "a", "b", "c")
	s.jitter, s.duplicate = 80*time.Millisecond, 0.1
	s.meet()
	s.connected(Auto)
	f := &traffic{sim: s}
	rotations := size[uint64](100, 100, 20)
	every := size(500*time.Millisecond, 2*time.Second, 2*time.Second)
	for epoch := range rotations {
		for i, n := range s.nodes {
			n.engine.SetEpochs(testEpochs(epoch+1, epoch+2, epoch+3))
			f.run(time.Duration(40+i)*time.Second, every)
		}
	}
	f.check(t)
	for _, n := range s.nodes {
		for _, p := range n.engine.Stats().Peers {
			if epoch := p.Sessions[0].Epoch; epoch < rotations {
				t.Errorf("%s to %s: session still uses epoch %d", n.id, p.Node, epoch)
			}
		}
	}
	t.Logf("%d texts, %d keys, %d nonces", f.sent, len(s.keys), s.keys.sealed())
}

// TestSkippedEpochs has an initiator whose primary epoch was already dropped by the
// responder.
func TestSkippedEpochs(t *testing.T) {
	s := newSim(t, "a", "b")
	s.nodes[0].engine.SetEpochs(testEpochs(1, 2, 3))
	s.nodes[1].engine.SetEpochs(testEpochs(3, 4, 5))
	s.meet()
	s.connected(Auto)
	if s.nodes[0].refusals(RefusedEpoch)+s.nodes[1].refusals(RefusedEpoch) == 0 {
		t.Error("no node refused an epoch")
	}
}

func TestNoCommonEpoch(t *testing.T) {
	other := []Epoch{{Tag: 1, Key: []byte("another key.....")}, {Tag: 2, Key: []byte("another key, too")}}
	for name, epochs := range map[string][]Epoch{"tag": testEpochs(7, 8, 9), "key": other, "none": nil} {
		s := newSim(t, "a", "b")
		s.nodes[1].engine.SetEpochs(epochs)
		s.meet()
		s.run(time.Minute)
		for _, n := range s.nodes {
			if st := n.engine.Stats().Peers[0]; len(st.Sessions) > 0 && st.Sessions[0].Established {
				t.Errorf("%s: session was established, want none", name)
			}
		}
		a, b := s.nodes[0], s.nodes[1]
		want := map[string]uint64{
			"tag": b.refusals(RefusedEpoch), "none": b.refusals(RefusedNoKey),
			"key": a.refusals(RefusedHandshake) + b.refusals(RefusedHandshake),
		}
		if want[name] == 0 {
			t.Errorf("%s: refusal was not counted: %v %v", name, a.engine.Stats().Refused, b.engine.Stats().Refused)
		}
		// With the right keys, a session is established.
		b.engine.SetEpochs(testEpochs(1, 2, 3))
		s.connected(Auto)
	}
}

func TestNoIdentityYet(t *testing.T) {
	s := newSim(t, "a", "b")
	a := s.nodes[0]
	s.meet()
	identity := a.identity
	a.identity = nil
	s.run(10 * time.Second)
	if a.refusals(RefusedNoIdentity) == 0 || a.sending(s.nodes[1]) != nil {
		t.Fatal("handshake without an identity was not refused")
	}
	a.identity = identity
	s.connected(Auto)
}

// TestLossyNetwork loses every fifth datagram. Sessions are still established and
// rekeyed, and no datagram is delivered twice.
func TestLossyNetwork(t *testing.T) {
	s := newSim(t, "a", "b", "c")
	s.jitter, s.duplicate, s.loss = 300*time.Millisecond, 0.2, 0.2
	s.meet()
	s.connected(Auto)
	f := &traffic{sim: s}
	f.run(size(time.Hour, time.Hour, 6*time.Minute), time.Second)
	if f.lost > 0 {
		t.Errorf("no session for %d of %d texts", f.lost, f.sent)
	}
	came := 0
	for _, n := range s.nodes {
		for text, times := range n.got {
			if came++; times != 1 {
				t.Errorf("%q arrived %d times, want once", text, times)
			}
		}
	}
	if want := f.sent * 7 / 10; came < want {
		t.Errorf("%d of %d texts arrived, want %d", came, f.sent, want)
	}
}

// TestCrossing: two nodes that begin at the same time end up with one session.
func TestCrossing(t *testing.T) {
	s := newSim(t, "a", "b")
	kinds := map[MessageType]int{}
	s.tap = func(_, _ netip.Addr, b []byte) bool { kinds[MessageType(b[0])]++; return true }
	s.meet()
	s.connected(Auto)
	s.run(10 * time.Second)
	if kinds[Initiation] != 2 || kinds[Response] != 1 {
		t.Errorf("sent messages %v, want 2 initiations and 1 response", kinds)
	}
	if n := s.nodes[0].refusals(RefusedCrossing) + s.nodes[1].refusals(RefusedCrossing); n != 1 {
		t.Errorf("%d crossing initiations refused, want 1", n)
	}
}

// TestOneWayForInitiations loses all initiations of the node that has priority when
// initiations cross. After some time the other node's are answered.
func TestOneWayForInitiations(t *testing.T) {
	s := newSim(t, "a", "b")
	a, b := s.nodes[0], s.nodes[1]
	if string(a.identity.state.Static[:]) > string(b.identity.state.Static[:]) {
		a, b = b, a
	}
	s.tap = func(from, _ netip.Addr, d []byte) bool {
		return from != a.addr || MessageType(d[0]) != Initiation
	}
	s.meet()
	start := s.now
	s.connected(Auto)
	if waited := s.now.Sub(start); waited > 12*time.Second {
		t.Errorf("session was established only after %v", waited)
	}
	_ = b
}

func TestRekeyTimes(t *testing.T) {
	for _, tt := range []struct {
		name    string
		blocked bool // drop the initiator's initiations
		want    time.Duration
	}{{"initiator", false, rekeyAfter}, {"responder", true, rekeyLate}} {
		s := newSim(t, "a", "b")
		s.meet()
		s.connected(Auto)
		s.run(10 * time.Second)
		a, b := s.nodes[0], s.nodes[1]
		if !a.sending(b).initiator {
			a, b = b, a
		}
		old, created := a.sending(b), a.sending(b).created
		if tt.blocked {
			s.tap = func(from, _ netip.Addr, d []byte) bool {
				return from != a.addr || MessageType(d[0]) != Initiation
			}
		}
		s.until(rejectAfter, "a new session", func() bool { return a.sending(b) != old && b.sending(a) != nil })
		if got := s.now.Sub(created); got < tt.want || got > tt.want+2*time.Second {
			t.Errorf("%s: rekeyed after %v", tt.name, got)
		}
		s.run(time.Second)
		if old.closed.Load() {
			t.Errorf("%s: old session was closed while datagrams may be in flight", tt.name)
		}
		s.run(rejectAfter - tt.want)
		if !old.closed.Load() || a.engine.Receiving(old.local) != nil {
			t.Errorf("%s: old session still exists", tt.name)
		}
	}
}

// TestCutOff: if rekeying fails, a session ends after 180 s. When the network works
// again, there is a new one.
func TestCutOff(t *testing.T) {
	s := newSim(t, "a", "b")
	s.meet()
	s.connected(Auto)
	a, b := s.nodes[0], s.nodes[1]
	old, created, changed := a.sending(b), a.sending(b).created, a.changed
	s.tap = func(netip.Addr, netip.Addr, []byte) bool { return false }
	s.run(silenceTimeout + time.Second)
	if a.engine.Alive("b") {
		t.Error("Alive = true for b after its session ended")
	}
	s.until(rejectAfter, "the end of the session", func() bool { return a.sending(b) == nil })
	if got := s.now.Sub(created).Round(10 * time.Millisecond); got != rejectAfter {
		t.Errorf("session closed after %v", got)
	}
	if _, ok := old.Reserve(1); ok {
		t.Error("closed session can still send")
	}
	if a.changed == changed {
		t.Error("the change was not reported")
	}
	s.tap = nil
	s.connected(Auto)
}

func TestPeersGone(t *testing.T) {
	s := newSim(t, "a", "b", "c")
	s.meet()
	s.connected(Auto)
	a, b, c := s.nodes[0], s.nodes[1], s.nodes[2]
	toB, toC := a.sending(b), a.sending(c)
	handle := a.engine.Peer("b", Auto)
	b.engine.SetPeers(nil)
	a.engine.SetPeers(s.infos(a, []Policy{Auto})[1:]) // c only
	if a.sending(b) != nil || !toB.closed.Load() || toC.closed.Load() {
		t.Error("want b's session closed, and no other")
	}
	handle.Want()
	s.run(time.Minute)
	if a.sending(b) != nil || b.sending(a) != nil {
		t.Error("session with a removed peer still exists")
	}
	a.engine.SetPeers(s.infos(a, []Policy{Auto}))
	s.until(time.Second, "b again", func() bool { return a.sending(b) != nil })
	if a.engine.Peer("b", Auto) != handle {
		t.Error("Peer returned another handle")
	}
}

// TestWant uses a policy that no network announced. A session is made when there is
// data to send, and not renewed otherwise.
func TestWant(t *testing.T) {
	s := newSim(t, "a", "b")
	s.meet()
	s.connected(Auto)
	a, b := s.nodes[0], s.nodes[1]
	if a.send(b, OnlyChaCha20Poly1305, "nothing to seal it with") {
		t.Fatal("there is a session before any was requested")
	}
	s.run(time.Second)
	if !a.send(b, OnlyChaCha20Poly1305, "wanted") {
		t.Fatal("no session after requesting one")
	}
	s.run(rejectAfter)
	if a.engine.Peer("b", OnlyChaCha20Poly1305).Sending() != nil {
		t.Error("session was renewed without data to send")
	}
	if b.got["wanted"] != 1 {
		t.Error("text did not arrive")
	}
}

func TestStoppingEngineInitiatesNothing(t *testing.T) {
	s, a, b := restingPair(t)
	a.engine.SetPeers(append(s.infos(a, []Policy{OnlyAES256GCM}), PeerInfo{NodeID: "c", Static: b.identity.state.Static, Addr: b.addr, Policies: []Policy{Auto}}))
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	sent := s.record()
	if a.engine.round(ctx); len(a.engine.initiated) > 0 {
		t.Errorf("%d datagrams, %d of them initiations", len(*sent), len(a.engine.initiated))
	}
}

func TestPeersInStats(t *testing.T) {
	e := newSim(t, "a").nodes[0].engine
	for _, node := range []string{"c", "b"} {
		for policy := range Policy(policies + 1) {
			if p := e.Peer(node, policy); p.NodeID() != node || p.Policy() != policy {
				t.Errorf("the peer %s with %s is %s with %s", node, policy, p.NodeID(), p.Policy())
			}
		}
	}
	var got []string
	for _, p := range e.Stats().Peers {
		got = append(got, fmt.Sprintf("%s %s", p.Node, p.Policy))
	}
	if want := []string{"b auto", "b chacha20-poly1305", "b aes-256-gcm", "c auto", "c chacha20-poly1305", "c aes-256-gcm"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestInvalidArguments(t *testing.T) {
	if _, err := New(Config{}); err == nil {
		t.Error("an engine was made without Identity and Send")
	}
	if _, _, err := Pair(9); fmt.Sprint(err, Policy(9)) != "crypto: unknown suite 9 policy 9" {
		t.Errorf("unknown values: %v, %v", err, Policy(9))
	}
	if (Credentials{}).TLS(nil).VerifyConnection(tls.ConnectionState{}) == nil {
		t.Error("a peer without a certificate was accepted")
	}
}

// Run repeats a lost initiation by its timer, takes a cookie, and closes the session at its end.
func TestRunInVirtualTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, sent := newSim(t, "a", "b"), make(chan []byte, 16)
		a, b := s.nodes[0], s.nodes[1]
		a.engine, _ = New(Config{Identity: func() *Identity { return a.identity }, Send: func(_ netip.Addr, d []byte) { sent <- bytes.Clone(d) }})
		b.engine.cfg.Send = func(_ netip.Addr, d []byte) { a.receive(b.addr, d) }
		ctx, cancel := context.WithCancel(t.Context())
		go a.engine.Run(ctx)
		synctest.Wait()
		a.meetWith(Always)
		synctest.Wait()
		a.engine.SetEpochs(testEpochs(2))
		if <-sent; time.Since(s.now) != 0 {
			t.Errorf("the first initiation leaves %v after the swarm's key has come", time.Since(s.now))
		}
		b.engine.gate.load(0)
		for range 2 {
			b.receive(a.addr, <-sent)
			synctest.Wait()
			b.engine.handleWaiting(1)
		}
		synctest.Wait()
		session := a.sending(b)
		cancel()
		if synctest.Wait(); session == nil || a.sending(b) != nil {
			t.Errorf("the session is %p, and %p after the end", session, a.sending(b))
		}
	})
}

func TestStatsFromFailureToEnd(t *testing.T) {
	s := newSim(t, "a", "b")
	a, b := s.nodes[0], s.nodes[1]
	stats := func() PeerStats { s.run(2 * time.Second); return a.engine.Stats().Peers[0] }
	a.engine.SetEpochs(nil)
	a.meetWith(OnDemand)
	a.engine.Peer("b", Auto).Want()
	if got := stats(); got.Failure != RefusedNoKey || got.Resting || a.refusals(RefusedNoKey) == 0 {
		t.Errorf("without a key: %+v", got)
	}
	a.engine.SetEpochs(testEpochs(2))
	if got := stats(); got.Failure != refusedNot || got.Tries != 0 || !got.Resting || len(got.Sessions) != 1 || got.Sessions[0].Received == 0 {
		t.Errorf("with a session: %+v", got)
	}
	if a.engine.SetPeers(nil); len(stats().Sessions) > 0 || a.changed != 2 || a.sending(b) != nil {
		t.Errorf("without the peer: %+v, %d calls of Changed", stats(), a.changed)
	}
}
