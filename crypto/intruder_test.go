package crypto

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"
)

// TestOldRunComesBack delays an initiation from a peer's previous run until the
// peer has restarted and has a new session. The keys proven in the current run stay
// valid.
func TestOldRunComesBack(t *testing.T) {
	s := newSim(t, "a", "b")
	a, b := s.nodes[0], s.nodes[1]
	var held []capture
	s.tap = func(from, to netip.Addr, d []byte) bool {
		if from == a.addr && MessageType(d[0]) == Initiation {
			held = append(held, capture{from, to, bytes.Clone(d)})
			return false
		}
		return true
	}
	a.engine.SetPeers(s.infos(a, []Policy{Auto}))
	s.run(10 * time.Second)
	if len(held) == 0 {
		t.Fatal("no initiation was delayed")
	}
	s.tap = nil
	a.start()
	s.meet()
	s.connected(Auto)
	s.run(time.Second)
	want := a.identity.Statement()
	for _, c := range held {
		s.inject(0, c.from, c.to, c.datagram)
		s.run(100 * time.Millisecond)
		if got, ok := b.engine.Verified("a"); !ok || got.Static != want.Static || got.Record != want.Record {
			t.Fatalf("b accepted the keys of a's previous run")
		}
	}
	a.send(b, Auto, "after")
	b.send(a, Auto, "after")
	s.run(10 * time.Millisecond)
	if a.got["after"] != 1 || b.got["after"] != 1 {
		t.Error("the session does not work any more")
	}
}

// TestMisdirected: gossip gives the address of a third node for b, with b's key.
// a's attempts to reach that address interrupt its session with b for a few seconds
// at most.
func TestMisdirected(t *testing.T) {
	worst := time.Duration(0)
	for round := range size(10, 3, 1) {
		s := newSim(t, "a", "b")
		s.rng = rand.New(rand.NewPCG(uint64(round), 7))
		s.jitter = 10 * time.Millisecond
		a, b := s.nodes[0], s.nodes[1]
		infos := s.infos(a, []Policy{Auto})
		for i := range 3 {
			lie := infos[0]
			lie.NodeID = fmt.Sprint("m", i)
			infos = append(infos, lie)
		}
		a.engine.SetPeers(infos)
		b.engine.SetPeers(s.infos(b, []Policy{Auto}))
		worst = max(worst, s.outage(t, a, b, size(10*time.Minute, 3*time.Minute, 20*time.Second)))
	}
	t.Logf("longest outage %v", worst)
	if worst > 5*time.Second {
		t.Errorf("session was interrupted for %v", worst)
	}
}

// outage sends data in both directions for d and returns the longest time in which
// no data arrived in one of them.
func (s *sim) outage(tb testing.TB, a, b *simNode, d time.Duration) (worst time.Duration) {
	tb.Helper()
	const each = 100 * time.Millisecond
	lastA, lastB := s.now, s.now
	for end, i := s.now.Add(d), 0; s.now.Before(end); i++ {
		text := fmt.Sprint("outage ", i)
		a.send(b, Auto, text)
		b.send(a, Auto, text)
		s.run(each)
		if a.got[text] > 0 {
			lastA = s.now
		}
		if b.got[text] > 0 {
			lastB = s.now
		}
		worst = max(worst, s.now.Sub(lastA), s.now.Sub(lastB))
	}
	return worst
}

// TestFloodOfReplays: an observer who is not a member replays a captured initiation
// continuously, from its sender's address and from many others. The sender is still
// asked for a cookie and gets a session with it.
func TestFloodOfReplays(t *testing.T) {
	for _, many := range []bool{false, true} {
		s := newSim(t, "a", "b")
		a, b := s.nodes[0], s.nodes[1]
		list := s.record()
		a.engine.SetPeers(s.infos(a, []Policy{Auto}))
		s.connected(Auto)
		c := captured(t, *list, Initiation)
		s.tap = nil
		flood := func(i int) {
			for j := range queueLen - 10 {
				from := c.from
				if many {
					from = netip.AddrFrom4([4]byte{10, byte(i), byte(j), byte(i >> 8)})
				}
				s.asked[[2]netip.Addr{from, c.to}] = len(c.datagram)
				b.engine.HandleHandshake(from, c.datagram)
			}
		}
		for i := range 20 {
			flood(i)
			s.run(time.Millisecond)
		}
		old := a.sending(b)
		s.tap = func(from, _ netip.Addr, d []byte) bool { // each message of a arrives after hundreds of others
			if from == a.addr && MessageType(d[0]) == Initiation {
				flood(int(s.now.UnixNano()))
			}
			return true
		}
		a.engine.SetPeers(nil)
		a.engine.SetPeers(s.infos(a, []Policy{Auto}))
		s.until(10*time.Second, "a new session", func() bool { return a.sending(b) != nil && a.sending(b) != old })
		if refused := b.engine.Stats().Refused; refused[RefusedRate] > 0 || refused[RefusedReplay] == 0 {
			t.Errorf("many %v: %v", many, refused)
		}
	}
}

// TestManyFakeNodes: gossip invents more nodes than an engine remembers. When they
// are gone, there is room for a real one.
func TestManyFakeNodes(t *testing.T) {
	s := newSim(t, "a", "b")
	a, b := s.nodes[0], s.nodes[1]
	infos := make([]PeerInfo, maxMembers)
	for i := range infos {
		infos[i] = PeerInfo{NodeID: fmt.Sprint("fake", i), Addr: netip.MustParseAddr("198.51.100.1"), Policies: []Policy{Auto}}
	}
	a.engine.SetPeers(infos)
	a.engine.SetPeers(s.infos(a, []Policy{Auto}))
	b.engine.SetPeers(s.infos(b, []Policy{Auto}))
	s.until(10*time.Second, "a session with the real one", func() bool { return a.sending(b) != nil && b.sending(a) != nil })
	if n := len(a.engine.members); n > 100 {
		t.Errorf("%d nodes are remembered", n)
	}
}

// TestNamesakes: b has restarted and cannot begin a handshake with a, while other
// nodes claim b's ID in gossip. a tries each of them, finds b, and forgets b's
// previous keys.
func TestNamesakes(t *testing.T) {
	s := newSim(t, "a", "b")
	a, b := s.nodes[0], s.nodes[1]
	s.meet()
	s.connected(Auto)
	b.start()
	turns := s.infos(a, []Policy{Auto})
	for i := range 2 {
		fake := turns[0]
		fake.Static[i] ^= 1
		fake.Addr = netip.AddrFrom4([4]byte{198, 51, 100, byte(i)})
		turns = append(turns, fake)
	}
	old := a.sending(b)
	for i := range 40 {
		a.engine.SetPeers(turns[s.rng.IntN(len(turns)):][:1])
		s.run(6 * time.Second)
		if now := a.sending(b); now != nil && now != old {
			t.Logf("after %d turns", i+1)
			return
		}
	}
	t.Error("a did not find b")
}

// TestForgedCookies: a member on the path, who knows b's static key, answers each
// initiation to b with a forged cookie, after b's own answer. a still gets a
// session.
func TestForgedCookies(t *testing.T) {
	s := newSim(t, "a", "b")
	a, b := s.nodes[0], s.nodes[1]
	checker := newMACChecker(b.identity.state.Static)
	s.tap = func(from, to netip.Addr, d []byte) bool {
		if from == a.addr && MessageType(d[0]) == Initiation {
			reply := checker.reply(d, netip.MustParseAddr("203.0.113.1"), s.now)
			for _, after := range []time.Duration{500 * time.Microsecond, 20 * time.Millisecond} {
				s.inject(after, to, a.addr, reply)
			}
		}
		return true
	}
	a.engine.SetPeers(s.infos(a, []Policy{Auto}))
	s.until(30*time.Second, "a session", func() bool { return a.sending(b) != nil })
}

// TestNeverStuck causes random failures of all kinds for a while. Soon after they
// end, there must be sessions that carry packets in both directions.
func TestNeverStuck(t *testing.T) {
	rounds := size(300, 20, 5)
	worst := time.Duration(0)
	for seed := range rounds {
		worst = max(worst, stuck(t, uint64(seed)))
	}
	t.Logf("longest time to recover %v", worst)
}

func stuck(t *testing.T, seed uint64) time.Duration {
	s := newSim(t, "a", "b", "c")
	rng := rand.New(rand.NewPCG(seed, 99))
	s.rng = rand.New(rand.NewPCG(seed, 98))
	s.jitter, s.duplicate = 20*time.Millisecond, 0.1
	var old []capture
	s.tap = func(from, to netip.Addr, d []byte) bool {
		if len(old) < 200 {
			old = append(old, capture{from, to, bytes.Clone(d)})
		}
		return true
	}
	s.meet()
	for range 30 {
		n := s.nodes[rng.IntN(3)]
		switch rng.IntN(8) {
		case 0:
			n.start()
			n.engine.SetPeers(s.infos(n, []Policy{Auto}))
		case 1:
			n.start() // and gossip has not told it about other nodes yet
		case 2:
			s.loss = []float64{0, 0.3, 1}[rng.IntN(3)]
		case 3:
			infos := s.infos(n, []Policy{Auto})
			infos[0].Static[0] ^= byte(1 + rng.IntN(255))
			n.engine.SetPeers(infos)
		case 4:
			infos := s.infos(n, []Policy{Auto})
			infos[0].Addr = netip.MustParseAddr("198.51.100.9")
			n.engine.SetPeers(infos)
		case 5:
			n.engine.SetPeers(s.infos(n, []Policy{Auto}))
		case 6:
			for _, c := range old {
				s.inject(time.Duration(rng.IntN(50))*time.Millisecond, c.from, c.to, c.datagram)
			}
		case 7:
			n.engine.SetEpochs(testEpochs(uint64(rng.IntN(3))+1, uint64(rng.IntN(3))+2, uint64(rng.IntN(3))+3))
		}
		for _, x := range s.nodes {
			for _, y := range s.nodes {
				if x != y {
					x.send(y, Auto, "noise")
				}
			}
		}
		s.run(time.Duration(rng.IntN(5000)) * time.Millisecond)
	}
	s.loss = 0
	for _, n := range s.nodes {
		n.engine.SetEpochs(testEpochs(1, 2, 3))
	}
	s.meet()
	healed := s.now
	for i := 0; ; i++ {
		text := fmt.Sprint("healed ", i)
		for _, x := range s.nodes {
			for _, y := range s.nodes {
				if x != y {
					x.send(y, Auto, text)
				}
			}
		}
		s.run(100 * time.Millisecond)
		all := true
		for _, x := range s.nodes {
			all = all && x.got[text] >= 2
		}
		if all {
			return s.now.Sub(healed)
		}
		if s.now.Sub(healed) > 25*time.Second {
			for _, n := range s.nodes {
				t.Logf("%s: %+v", n.id, n.engine.Stats())
			}
			t.Fatalf("seed %d: not all nodes can reach each other %v after the failures ended", seed, s.now.Sub(healed))
		}
	}
}

// TestInventedNodes: gossip invents nodes at the address of a victim that is to be
// flooded, while two real nodes connect.
func TestInventedNodes(t *testing.T) {
	s := newSim(t, "a", "b")
	a, b := s.nodes[0], s.nodes[1]
	victim := netip.MustParseAddr("198.51.100.1")
	sent := 0
	s.tap = func(_, to netip.Addr, _ []byte) bool {
		if to == victim {
			sent++
		}
		return true
	}
	infos := s.infos(a, []Policy{Auto})
	for i := range size(3000, 1500, 300) {
		infos = append(infos, PeerInfo{NodeID: fmt.Sprint("fake", i), Static: [32]byte{9, byte(i), byte(i >> 8)}, Addr: victim, Policies: []Policy{Auto}})
	}
	a.engine.SetPeers(infos)
	s.until(time.Minute, "a session with the real one", func() bool { return a.sending(b) != nil && b.sending(a) != nil })
	sent = 0
	before := a.sending(b)
	seconds := size(5, 2, 1)
	s.run(time.Duration(seconds) * time.Second)
	if sent > (seconds+1)*callsPerSecond {
		t.Errorf("%d initiations sent to the victim in %d s", sent, seconds)
	}
	before.next.Store(before.limits.Rekey) // the invented nodes do not delay the real one
	a.engine.kick()
	s.until(100*time.Millisecond, "new keys", func() bool { return a.sending(b) != before })
}

// TestFloodOfCookieReplies: an outsider sends messages that need no mac1. They take
// no room in the queue.
func TestFloodOfCookieReplies(t *testing.T) {
	s := newSim(t, "a", "b")
	a, b := s.nodes[0], s.nodes[1]
	junk := make([]byte, CookieReplyLen)
	junk[0] = byte(CookieReply)
	b.engine.SetPeers([]PeerInfo{{NodeID: "silent", Static: [32]byte{9}, Addr: netip.MustParseAddr("198.51.100.1"), Policies: []Policy{Auto}}})
	s.run(time.Millisecond)
	for i := range 1 << 16 {
		putIndex(junk[1:], uint32(i))
		b.engine.HandleHandshake(netip.MustParseAddr("198.51.100.2"), junk)
	}
	if len(b.engine.queue) > 0 || len(b.engine.cookies) > cookiesLen {
		t.Errorf("%d messages and %d cookie replies wait", len(b.engine.queue), len(b.engine.cookies))
	}
	a.engine.SetPeers(s.infos(a, []Policy{Auto}))
	s.until(100*time.Millisecond, "a session", func() bool { return a.sending(b) != nil })
	if b.engine.Stats().Loaded || b.refusals(RefusedUnexpected) < 1<<15 {
		t.Errorf("refusals %v, want the cookie replies to be unexpected and no load", b.engine.Stats().Refused)
	}
}
