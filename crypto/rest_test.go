package crypto

import (
	"net/netip"
	"testing"
	"time"
)

// meetWith names all other nodes to n, with an upkeep.
func (n *simNode) meetWith(upkeep Upkeep) {
	infos := n.sim.infos(n, []Policy{Auto})
	for i := range infos {
		infos[i].Upkeep = upkeep
	}
	n.engine.SetPeers(infos)
}

// restingPair returns two nodes whose session has rested for most of a minute.
func restingPair(t *testing.T) (s *sim, a, b *simNode) {
	t.Helper()
	s = newSim(t, "a", "b")
	a, b = s.nodes[0], s.nodes[1]
	a.meetWith(ProveOnce)
	b.meetWith(ProveOnce)
	s.connected(Auto)
	s.run(time.Minute)
	return s, a, b
}

// datagramsIn runs the simulation and counts the datagrams.
func (s *sim) datagramsIn(d time.Duration) (n int) {
	s.tap = func(_, _ netip.Addr, _ []byte) bool { n++; return true }
	s.run(d)
	s.tap = nil
	return n
}

// A session on demand begins with the first packet, lasts through rekeying while data flows in one
// direction, and then sends nothing.
func TestOnDemand(t *testing.T) {
	s := newSim(t, "a", "b")
	a, b := s.nodes[0], s.nodes[1]
	a.meetWith(OnDemand)
	b.meetWith(OnDemand)
	for range 2 {
		if n := s.datagramsIn(time.Hour); n != 0 || a.sending(b) != nil {
			t.Fatalf("%d datagrams without data; session %v", n, a.sending(b))
		}
		a.engine.Peer("b", Auto).Want()
		s.until(time.Second, "a session", func() bool { return a.sending(b) != nil })
		clear(b.got)
		sessions := make(map[*Session]bool)
		for range 400 {
			a.send(b, Auto, "data")
			sessions[a.sending(b)] = true
			s.run(time.Second)
		}
		if b.got["data"] != 400 || len(sessions) != 4 {
			t.Fatalf("%d of 400 datagrams arrived, in %d sessions; want 4", b.got["data"], len(sessions))
		}
		s.run(2 * restAfter)
	}
}

// A resting session is used again without a handshake. If the peer has lost it, a new one follows
// soon.
func TestWake(t *testing.T) {
	s, a, b := restingPair(t)
	first := a.sending(b)
	a.send(b, Auto, "after a rest")
	s.run(time.Minute)
	if b.got["after a rest"] != 1 || a.sending(b) != first {
		t.Fatalf("arrived: %v; the same session: %t", b.got, a.sending(b) == first)
	}
	b.engine.SetPeers(nil)
	b.meetWith(ProveOnce)
	a.send(b, Auto, "lost")
	s.until(wakeTimeout+time.Second, "a new session", func() bool { return a.sending(b) != first })
}

// ProveOnce makes one handshake for each run of a peer. Watch keeps a resting peer alive.
func TestProveOnce(t *testing.T) {
	s := newSim(t, "a", "b")
	a, b := s.nodes[0], s.nodes[1]
	for range 2 {
		b.start()
		b.meetWith(OnDemand)
		a.meetWith(ProveOnce)
		s.run(10 * time.Second)
		if st, _ := a.engine.Verified("b"); st.Static != b.identity.Statement().Static {
			t.Fatal("the peer's key is not proven")
		}
		if n := s.datagramsIn(time.Hour); n != 0 {
			t.Fatalf("%d datagrams after the proof", n)
		}
	}
	a.meetWith(Watch)
	for range 600 {
		s.run(100 * time.Millisecond)
		if !a.engine.Alive("b") {
			t.Fatal("the watched peer is not alive")
		}
	}
}

// Datagrams that have waited for a paused node do not show for long that their sender lives.
func TestBacklogIsNoSignOfLife(t *testing.T) {
	for _, dies := range []bool{false, true} {
		s, a, b := restingPair(t)
		_, waiting := sealText(b.engine.Peer("a", Auto), "waiting")
		s.tap = func(_, _ netip.Addr, _ []byte) bool { return !dies }
		a.receive(b.addr, waiting)
		a.meetWith(Watch)
		for passed := time.Duration(0); passed < 2*silenceTimeout; passed += 100 * time.Millisecond {
			if want := !dies || passed < proofTimeout; a.engine.Alive("b") != want {
				t.Fatalf("the peer dies: %t; after %v it counts as alive: %t", dies, passed, !want)
			}
			s.run(100 * time.Millisecond)
		}
	}
}

// A node that gossip had lost, because it was paused, still sends with a session that its peer has closed.
func TestSessionIsReplacedAfterAbsence(t *testing.T) {
	s := newSim(t, "a", "b")
	a, b := s.nodes[0], s.nodes[1]
	a.meetWith(OnDemand)
	b.meetWith(OnDemand)
	a.engine.Peer("b", Auto).Want()
	s.run(time.Second)
	b.engine.SetPeers(nil)
	b.meetWith(OnDemand)
	s.run(time.Second)
	a.send(b, Auto, "data")
	if s.run(time.Second); b.got["data"] != 1 {
		t.Error("the datagram is lost")
	}
	s.run(time.Hour)
	b.engine.SetPeers(nil)
	b.meetWith(OnDemand)
	if n := s.datagramsIn(time.Hour); n != 0 {
		t.Errorf("%d datagrams to a node that had no session", n)
	}
}

func TestRestingSessionEndsWithPeersRun(t *testing.T) {
	_, a, b := restingPair(t)
	b.start()
	if a.meetWith(ProveOnce); a.sending(b) != nil {
		t.Error("the next packet would be sealed for the peer's former run")
	}
}

func TestKeepalivesAreRegular(t *testing.T) {
	s := newSim(t, "a", "b")
	s.meet()
	s.run(30*time.Second + time.Second/2)
	if n, want := s.datagramsIn(time.Minute), 2*int(time.Minute/keepaliveInterval); n != want {
		t.Errorf("%d datagrams in a minute, want %d", n, want)
	}
}
