//go:build !race

package netdb

import (
	"bytes"
	"slices"
	"sync"
	"testing"
	"time"
)

// crowd starts a busy node and idle ones, enough for introductions.
func (s *sim) crowd() {
	s.t.Helper()
	s.start(false).db.SetIdle(false)
	s.grow(minQuietNodes+3, false)
	time.Sleep(introductionTime)
}

func sleepUntilPass() {
	time.Sleep(time.Until(time.Now().Truncate(minPassInterval).Add(minPassInterval)))
}

// An introduction costs each node a ping and a packet. It causes no rebroadcasts and no repairs.
func TestIntroductionIsCheap(t *testing.T) {
	t.Parallel()
	simulate(t, func(s *sim) {
		s.crowd()
		sleepUntilPass()
		time.Sleep(minPassInterval - 100*time.Millisecond) // gossip's queues are still full at the next
		s.dials.Store(0)
		s.packets.Store(0)
		n := s.start(false)
		s.await(100*time.Millisecond, "the entry at the busy node", func() bool { return s.nodes[0].has(n.name) })
		s.await(2*minPassInterval, "all entries everywhere", s.complete)
		time.Sleep(time.Second)
		if each := float64(s.packets.Load()) / float64(len(s.nodes)); each > 6 {
			t.Errorf("%.1f packets for each node, want 3 and some probes", each)
		}
		time.Sleep(2 * introductionTime)
		if s.dials.Load() > 4 {
			t.Errorf("%d connections, want two for the membership and two for the first sync", s.dials.Load())
		}
	})
}

// Nodes that join at the same moment are missing in each other's first sync.
func TestIntroductionsAtOnce(t *testing.T) {
	t.Parallel()
	simulate(t, func(s *sim) {
		s.crowd()
		var joining sync.WaitGroup
		for range 10 {
			n := s.open(false)
			joining.Go(func() { s.join(n) })
		}
		joining.Wait()
		s.await(3*minPassInterval, "all entries everywhere", s.complete)
	})
}

// Legacy nodes accept an introduction.
func TestIntroductionToLegacyNodes(t *testing.T) {
	t.Parallel()
	simulate(t, func(s *sim) {
		s.start(false).db.SetIdle(false)
		s.grow(minQuietNodes, true)
		n := s.start(false)
		s.await(time.Second, "the first sync", func() bool { return n.db.Synced(testNetwork) })
		s.check(n.db.CreateEntry(testTable, testNetwork, "later", large()))
		s.await(100*time.Millisecond, "the entry everywhere", func() bool {
			return s.all(func(o *simNode) bool { return o.has("later") })
		})
	})
}

// A node that gets a task during an introduction does not wait for the next pass over idle nodes.
func TestIntroductionToNodeThatGetsBusy(t *testing.T) {
	t.Parallel()
	simulate(t, func(s *sim) {
		s.crowd()
		sleepUntilPass()
		n, other := s.start(false), s.nodes[5]
		other.db.SetIdle(false)
		s.check(other.db.syncMembership(*n.db.lib.members.LocalNode())) // or gossip would have to find n
		s.await(200*time.Millisecond, "the entry", func() bool { return other.has(n.name) })
	})
}

// Gossip takes over when the new node gets a task, withdraws an entry, leaves a network or has many entries.
func TestIntroductionEndsEarly(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*sim, *DB){
		"busy":   func(_ *sim, db *DB) { db.SetIdle(false) },
		"delete": func(s *sim, db *DB) { s.check(db.DeleteEntry(testTable, testNetwork, "gone")) },
		"leave": func(s *sim, db *DB) {
			s.check(db.JoinNetwork("other"))
			s.check(db.LeaveNetwork("other"))
		},
		"many": func(s *sim, db *DB) {
			for i := range maxIntroduced {
				s.check(db.CreateEntry(testTable, testNetwork, string(rune('A'+i)), nil))
			}
			s.await(time.Second, "the end", func() bool { return db.introduction.Load() == nil })
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simulate(t, func(s *sim) {
				s.crowd()
				n := s.start(false)
				s.check(n.db.CreateEntry(testTable, testNetwork, "gone", nil))
				change(s, n.db)
				if n.db.introduction.Load() != nil {
					t.Fatal("the introduction goes on")
				}
				s.await(time.Second, "all nodes know the new one", func() bool {
					return s.all(func(o *simNode) bool { return len(o.lib.Peers(testNetwork)) == len(s.nodes) })
				})
				s.check(n.db.CreateEntry(testTable, testNetwork, "later", nil))
				s.await(time.Minute, "the same entries everywhere", func() bool {
					return s.complete() && s.all(func(o *simNode) bool { return o.has("later") && o.has("gone") == n.has("gone") })
				})
			})
		})
	}
}

// The last pass waits for a dead node. A network that is joined meanwhile is left to gossip.
func TestJoinDuringLastPass(t *testing.T) {
	t.Parallel()
	simulate(t, func(s *sim) {
		s.crowd()
		sleepUntilPass()
		s.nodes[5].cutOff.Store(true)
		n := s.start(false)
		in := n.db.introduction.Load()
		in.stop()
		s.await(time.Second, "the last pass", in.isFinishing)
		s.check(n.db.JoinNetwork("other"))
		msgs := n.db.lib.config.Delegate.GetBroadcasts(0, 1000)
		if !slices.ContainsFunc(msgs, func(b []byte) bool { ev, ok := parseJoin(b); return ok && ev.NetworkID == "other" }) {
			t.Error("gossip does not send the join")
		}
		if n.db.introduction.Load() == nil {
			t.Error("the introduction has ended: the test proves nothing")
		}
	})
}

// Receivers do not rebroadcast an introduction, so only digests find a node that has missed it.
func TestLostIntroductionIsRepaired(t *testing.T) {
	t.Parallel()
	simulate(t, func(s *sim) {
		s.crowd()
		deaf := s.nodes[5]
		deaf.lossy.Store(true)
		n := s.start(false)
		s.check(n.db.CreateEntry(testTable, testNetwork, "large", large()))
		s.await(20*time.Second, "the repair", func() bool { return deaf.has("large") })
	})
}

func TestIntroductionPackets(t *testing.T) {
	t.Parallel()
	simulate(t, func(s *sim) {
		s.grow(2, false)
		db, due := s.nodes[0].db, []ownMessage{{network: testNetwork}}
		for range 7 {
			due = append(due, ownMessage{testNetwork, large()})
		}
		packets := db.introductionPackets(s.nodes[1].name, due)
		for _, p := range packets {
			if len(p) > db.cfg.NetworkDB.PacketBufferSize || len(joinsIn(p)) != 1 {
				t.Errorf("a packet has %d bytes and %d joins", len(p), len(joinsIn(p)))
			}
		}
		elsewhere := db.introductionPackets("not on the network", due)
		if len(packets) != 3 || len(elsewhere) != 1 {
			t.Fatalf("%d packets on the network and %d elsewhere, want 3 and 1", len(packets), len(elsewhere))
		}
		for i, m := range due[1:] {
			if bytes.Count(bytes.Join(packets, nil), m.entry) != 1 || bytes.Contains(elsewhere[0], m.entry) {
				t.Errorf("entry %d must go once to the node on the network, and not to the other", i)
			}
		}
	})
}

func TestPassesSlowDownInLargeSwarms(t *testing.T) {
	for nodes, want := range map[int]time.Duration{31: time.Second, 32: 2 * time.Second, 64: 4 * time.Second, 1000: 4 * time.Second} {
		if got := passInterval(nodes); got != want {
			t.Errorf("%d nodes: %v, want %v", nodes, got, want)
		}
	}
}

// A busy node gets news at once and in the next pass, an idle one only in that pass. Then nothing is repeated.
func TestIntroductionRepeatsOnce(t *testing.T) {
	simulate(t, func(s *sim) {
		s.start(false).db.SetIdle(false)
		s.grow(2, false)
		busy, idle, db := s.nodes[0], s.nodes[1], s.nodes[2].db
		db.introduce(busy.name)
		time.Sleep(3 * minPassInterval)
		sleepUntilPass()
		time.Sleep(100 * time.Millisecond)
		s.check(db.CreateEntry(testTable, testNetwork, "key", large()))
		for _, want := range [][2]int64{{1, 0}, {2, 1}, {2, 1}, {2, 1}} {
			time.Sleep(600 * time.Millisecond)
			if got := [2]int64{busy.copies.Load(), idle.copies.Load()}; got != want {
				s.t.Errorf("the busy and the idle node have %v copies, want %v", got, want)
			}
		}
		if idle.db.currentDigests() != nil {
			s.t.Error("digests before all nodes can have had the pass")
		}
		time.Sleep(introductionTime)
		s.check(db.CreateEntry(testTable, testNetwork, "later", nil))
		s.await(time.Second, "later entries are passed on", func() bool { return idle.db.queuedForTables() > 0 })
	})
}
