package crypto

import (
	"net/netip"
	"testing"
	"time"
)

func TestLimitsFollowTheSize(t *testing.T) {
	s := newSim(t, "a", "b")
	s.meet(OnlyAES256GCM)
	s.connected(OnlyAES256GCM)
	for i, n := range s.nodes {
		if got := n.engine.Peer(s.nodes[1-i].id, OnlyAES256GCM).Sending().limits.Refuse; got != 1<<28 {
			t.Errorf("%s seals %d datagrams with one key, want 2^28", n.id, got)
		}
	}
	if got := AES256GCM.limits(suites(AES256GCM)).Refuse; got != 1<<23 {
		t.Errorf("a peer that refuses counters from 2^23 gets %d datagrams", got)
	}
	for size, counts := range map[int]uint64{1500: 1, 2048: 1, 2049: 2, 9000: 5, 65000: 32} {
		a, _ := pair(t, AES256GCM)
		a.next.Store(a.limits.Refuse - 3*counts)
		for want := 3; want >= 0; want-- {
			counter, ok := a.Reserve(1)
			if ok != (want > 0) {
				t.Fatalf("with room for %d datagrams of %d bytes, Reserve returns %v", want, size, ok)
			}
			a.Seal(make([]byte, size), size, counter)
		}
	}
}

// jumpAhead moves a node's wall clock ahead of its monotonic one, as after a suspend or a snapshot.
func (n *simNode) jumpAhead(by time.Duration) {
	for _, p := range n.engine.allLocked() {
		for _, s := range p.sessions {
			s.clock = func() time.Time { return n.engine.clock() }
		}
	}
	n.engine.clock = func() time.Time { return setBack(n.sim.now.Add(n.skew), -by) }
}

func TestClockJumpEndsSessions(t *testing.T) {
	for name, use := range map[string]func(s, peer *Session) bool{
		"sending": func(s, _ *Session) bool { _, ok := s.Reserve(1); return ok },
		"receiving": func(s, peer *Session) bool {
			_, _, ok := openOne(s, sealed(t, peer, []byte("replayed")))
			return ok
		},
	} {
		s := newSim(t, "a", "b")
		s.meet()
		s.connected(Auto)
		s.run(time.Second)
		a, b := s.nodes[0], s.nodes[1]
		old := a.sending(b)
		if a.jumpAhead(time.Second); !use(old, b.sending(a)) {
			t.Errorf("%s: a correction of the clock has ended the session", name)
		}
		if a.jumpAhead(10 * time.Second); use(old, b.sending(a)) {
			t.Errorf("%s: the session is used after the jump", name)
		}
		s.until(100*time.Millisecond, "a new session", func() bool { return a.send(b, Auto, "awake") })
	}
}

// The monotonic clock of a virtual machine can jump too, and a packet may come before the engine's timer.
func TestSessionEndsWithoutTheEngine(t *testing.T) {
	s := newSim(t, "a", "b")
	s.meet()
	s.connected(Auto)
	a := s.nodes[0]
	a.skew = rejectAfter
	if a.send(s.nodes[1], Auto, "late") {
		t.Error("an expired session seals")
	}
}

func TestRevertedNodeIsNoReplay(t *testing.T) {
	now := time.Now()
	var running stamper
	running.next(now)
	snapshot := running
	seen := running.next(now.Add(time.Hour))
	if !snapshot.next(setBack(now.Add(time.Second), -time.Hour)).after(seen) {
		t.Error("the stamp after the snapshot was restored is not later than those before")
	}
}

func TestClockJumpEndsHandshakes(t *testing.T) {
	s := newSim(t, "a", "b")
	var initiator *simNode
	var response []byte
	s.tap = func(_, to netip.Addr, d []byte) bool {
		if MessageType(d[0]) == Response {
			initiator, response = s.at(to), append([]byte(nil), d...)
		}
		return MessageType(d[0]) == Initiation
	}
	s.meet()
	s.until(time.Second, "a response", func() bool { return response != nil })
	initiator.jumpAhead(time.Minute)
	if got := initiator.engine.takeResponse(netip.Addr{}, response); got != RefusedUnexpected {
		t.Errorf("a response to an initiation from before the jump: %v", got)
	}
}
