//go:build !race

package netdb

import (
	"crypto/rand"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"golang.org/x/time/rate"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// large returns a value that does not fit into a packet that a lossy node receives.
func large() []byte {
	b := make([]byte, 400)
	_, _ = rand.Read(b)
	return b
}

// Idle nodes send a few probes and open no connection, however many they are.
func TestQuietWhenIdle(t *testing.T) {
	t.Parallel()
	for _, size := range []int{5, 30} {
		simulate(t, func(s *sim) {
			s.grow(size, false)
			const span = 5 * time.Minute
			s.packets.Store(0)
			s.dials.Store(0)
			time.Sleep(span)
			rate := float64(s.packets.Load()) / span.Seconds() / float64(size)
			if rate > 0.5 || s.dials.Load() > 0 {
				t.Errorf("%d nodes: each sends %.2f packets a second, and there were %d connections; want 0.4 and none", size, rate, s.dials.Load())
			}
		})
	}
}

// noticeTime returns the mean time until all nodes have dropped the entry of one that fails.
func noticeTime(t *testing.T, size, trials int, legacy, idle bool) (mean time.Duration) {
	t.Helper()
	simulate(t, func(s *sim) {
		s.grow(size, legacy)
		victim := s.nodes[1]
		if !legacy {
			victim.db.SetIdle(idle)
		}
		for range trials {
			time.Sleep(time.Minute)
			victim.cutOff.Store(true)
			mean += s.await(2*time.Minute, "the failure is noticed", func() bool {
				return s.all(func(n *simNode) bool { return !n.has(victim.name) })
			}) / time.Duration(trials)
			victim.cutOff.Store(false)
			s.await(2*time.Minute, "the node is back", s.complete)
		}
	})
	return mean
}

// The failure of a node with tasks is noticed as quickly as on the libraries' own schedule.
func TestFailureIsNoticed(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	sizes, trials := []int{8}, 20
	if tier.Soaking() {
		sizes, trials = []int{2, 5, 30}, 60
	}
	for _, size := range sizes {
		library := noticeTime(t, size, trials, true, false)
		busy, idle := noticeTime(t, size, trials, false, false), noticeTime(t, size, trials, false, true)
		t.Logf("%d nodes: the libraries take %v; here %v, and %v for an idle node", size, library, busy, idle)
		if busy > library+2*time.Second || idle > 20*time.Second {
			t.Error("too slow")
		}
	}
}

// A node that has missed an entry gets it within seconds. While gossip never pauses, or if the others
// have no digests, it takes as long as in NetworkDB.
func TestLostEntryIsRepaired(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name          string
		legacy, churn bool
		limit         time.Duration
	}{
		{"by digest", false, false, 12 * time.Second},
		{"during churn", false, true, 65 * time.Second},
		{"among legacy nodes", true, false, 65 * time.Second},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			simulate(t, func(s *sim) {
				s.grow(1, false)
				s.grow(8, c.legacy)
				s.grow(1, false)
				owner, deaf := s.nodes[0], s.nodes[9]
				deaf.lossy.Store(true)
				for _, key := range []string{"a", "b", "c", "d"} { // one may be lucky with a periodic sync
					time.Sleep(12 * time.Second)
					s.check(owner.db.CreateEntry(testTable, testNetwork, key, large()))
					s.await(c.limit, "the repair", func() bool {
						if c.churn {
							s.check(owner.db.UpdateEntry(testTable, testNetwork, owner.name, []byte("x")))
							s.check(deaf.db.UpdateEntry(testTable, testNetwork, deaf.name, []byte("x")))
						}
						return deaf.has(key)
					})
				}
			})
		})
	}
}

// A new node syncs with one other, whatever their number, and does not wait for dead ones.
func TestJoinAmongDeadNodes(t *testing.T) {
	t.Parallel()
	simulate(t, func(s *sim) {
		s.grow(20, false)
		for _, n := range s.nodes[10:] {
			n.db.SetIdle(false) // the first choice for a sync
		}
		time.Sleep(time.Second)
		for _, n := range s.nodes[10:] {
			n.cutOff.Store(true)
		}
		n := s.start(false)
		s.await(time.Second, "the first sync", func() bool { return n.db.Synced(testNetwork) })
		if got := len(n.db.GetTableByNetwork(testTable, testNetwork)); got != len(s.nodes) {
			t.Errorf("%d entries, want %d", got, len(s.nodes))
		}
	})
}

// A new node with tasks and its entry reach all nodes quickly, at the cost of a few connections.
func TestJoinIsCheap(t *testing.T) {
	t.Parallel()
	simulate(t, func(s *sim) {
		s.grow(30, false)
		s.dials.Store(0)
		s.packets.Store(0)
		n := s.open(false)
		n.db.SetIdle(false)
		s.join(n)
		took := s.await(15*time.Second, "all entries everywhere", s.complete)
		time.Sleep(5 * time.Second)
		t.Logf("everywhere after %v, with %d connections and %d packets", took, s.dials.Load(), s.packets.Load())
		if s.dials.Load() > 20 || s.packets.Load() > 40*30 {
			t.Error("too expensive")
		}
	})
}

// The few nodes with tasks hear of a new endpoint directly, and do not wait for gossip to find them.
func TestBusyNodesHearFirst(t *testing.T) {
	t.Parallel()
	simulate(t, func(s *sim) {
		s.grow(15, false)
		busy := s.nodes[3:6]
		for _, n := range busy {
			n.db.SetIdle(false)
		}
		for _, owner := range s.nodes[10:] {
			for _, n := range busy { // gossip misses a node now and then
				s.check(owner.db.syncMembership(*n.db.lib.members.LocalNode()))
			}
			time.Sleep(3 * time.Second)
			s.check(owner.db.CreateEntry(testTable, testNetwork, owner.name+"-new", large()))
			time.Sleep(coalesceDelay + latency + time.Millisecond)
			for _, n := range busy {
				if !n.has(owner.name + "-new") {
					t.Errorf("%s lacks the entry of %s after one hop", n.name, owner.name)
				}
			}
		}
	})
}

// Attempts to reach a failed node back off, and still find it.
func TestReconnectBacksOff(t *testing.T) {
	t.Parallel()
	simulate(t, func(s *sim) {
		s.grow(6, false)
		gone := s.nodes[5]
		gone.cutOff.Store(true)
		time.Sleep(time.Hour)
		s.dials.Store(0)
		time.Sleep(10 * time.Minute)
		// The node that is cut off tries five others, and they try it together: 12 on average.
		if got := s.dials.Load(); got > 40 {
			t.Errorf("%d attempts in ten minutes", got)
		}
		gone.cutOff.Store(false)
		s.await(30*time.Minute, "the node is back", s.complete)
	})
}

// Nodes on both schedules share a cluster, whichever comes first.
func TestLegacyNodes(t *testing.T) {
	t.Parallel()
	for _, legacyFirst := range []bool{true, false} {
		simulate(t, func(s *sim) {
			s.grow(3, legacyFirst)
			s.grow(3, !legacyFirst)
			for _, n := range s.nodes {
				if n.db != nil && len(n.db.LegacyNodes()) != 3 {
					t.Errorf("%s has the legacy nodes %v, want three", n.name, n.db.LegacyNodes())
				}
			}
		})
	}
}

func TestRoundsAreEarlyOnlyForNews(t *testing.T) {
	const ms = time.Millisecond
	queued, rounds, now := 0, 0, time.Now()
	g := gossiper{queued: func() int { return queued }, send: func() { rounds++; queued-- }, interval: 200 * ms, early: rate.NewLimiter(earlyRate, earlyBurst)}
	for i, step := range []struct {
		after         time.Duration
		added, rounds int
		wait          time.Duration
	}{
		{0, 3, 1, 200 * ms},
		{10 * ms, 0, 1, 190 * ms},
		{10 * ms, -1, 1, 180 * ms}, // it has gone with a ping
		{10 * ms, 1, 2, 200 * ms},
		{10 * ms, 1, 3, 200 * ms},
		{10 * ms, 1, 3, 190 * ms}, // too many early rounds
		{190 * ms, 0, 4, 200 * ms},
		{200 * ms, 0, 5, 0},
	} {
		queued, now = queued+step.added, now.Add(step.after)
		if news, wait := g.hasNews(), g.run(now); news != (step.added > 0) || rounds != step.rounds || wait != step.wait {
			t.Errorf("step %d: news: %t, %d rounds, the next in %v", i, news, rounds, wait)
		}
	}
}

// Rounds go on without any packet that could wake them.
func TestQueuesDrainInSilence(t *testing.T) {
	simulate(t, func(s *sim) {
		s.grow(2, false)
		db := s.nodes[0].db
		s.nodes[1].cutOff.Store(true)
		s.check(db.CreateEntry(testTable, testNetwork, "key", nil))
		s.await(time.Second, "the last round", func() bool { return db.queuedForTables() == 0 })
	})
}

func TestBurstNeedsOneRound(t *testing.T) {
	simulate(t, func(s *sim) {
		s.grow(2, false)
		time.Sleep(time.Minute)
		keys := make([]string, 15)
		for i := range keys {
			keys[i] = fmt.Sprint(i)
			s.check(s.nodes[0].db.CreateEntry(testTable, testNetwork, keys[i], make([]byte, 300)))
		}
		s.await(150*time.Millisecond, "all entries", func() bool {
			return !slices.ContainsFunc(keys, func(key string) bool { return !s.nodes[1].has(key) })
		})
	})
}

func TestLeaveIsQuick(t *testing.T) {
	simulate(t, func(s *sim) {
		s.grow(2, false)
		time.Sleep(time.Minute)
		began, leaver := time.Now(), s.nodes[1]
		leaver.db.Close()
		if took := time.Since(began); took > 300*time.Millisecond {
			s.t.Errorf("Close took %v", took)
		}
		s.await(time.Second, "the news of the leave", func() bool { return len(s.nodes[0].db.liveNodesOn(testNetwork)) == 0 })
	})
}

func TestOwnPackets(t *testing.T) {
	simulate(t, func(s *sim) {
		db := s.open(false).db
		for id, c := range map[string]struct{ entries, size, packets int }{"one": {1, 1, 1}, "many": {20, 500, maxDirectPackets}, "huge": {1, 2000, 0}} {
			if db.ownPackets(id, 1) != nil {
				s.t.Error("packets for a network that is not joined")
			}
			s.check(db.JoinNetwork(id))
			for i := range c.entries {
				s.check(db.CreateEntry(testTable, id, fmt.Sprint(i), make([]byte, c.size)))
			}
			if got := len(db.ownPackets(id, c.entries)); got != c.packets {
				s.t.Errorf("%s: %d packets, want %d", id, got, c.packets)
			}
		}
	})
}

func TestWhoseTurnsAreUsed(t *testing.T) {
	simulate(t, func(s *sim) {
		s.grow(3, false)
		s.nodes[1].db.SetIdle(false)
		time.Sleep(5 * time.Second)
		p, probes := prober{db: s.nodes[0].db}, make(map[string]int)
		for range 4 * idleTurns {
			if n, ok := p.next(); ok && p.isDue(&n) {
				probes[n.Name]++
			}
		}
		if want := map[string]int{"node2": 2 * idleTurns, "node3": 2}; !maps.Equal(probes, want) {
			s.t.Errorf("probes: %v, want %v", probes, want)
		}
	})
}

func TestSleepIsNoticed(t *testing.T) {
	simulate(t, func(s *sim) {
		s.grow(2, false)
		n := s.nodes[0]
		if time.Sleep(10*time.Second + latency/2); n.db.slept.Load() {
			s.t.Error("a node that runs believes that it has slept")
		}
		n.cutOff.Store(true)
		n.asleepUntil.Store(time.Now().Unix() + 20)
		s.await(30*time.Second, "the sleep is noticed", n.db.slept.Load)
		n.cutOff.Store(false)
		s.await(2*time.Minute, "a witness", func() bool { return !n.db.slept.Load() })
	})
}

// After a sleep a node probes all peers at once, and declares silent peers dead without confirmation from other nodes.
func TestWakingNodeFindsTheDead(t *testing.T) {
	simulate(t, func(s *sim) {
		s.grow(8, false)
		db := s.nodes[0].db
		for _, n := range s.nodes[2:] {
			n.cutOff.Store(true)
		}
		db.slept.Store(true)
		s.await(4*time.Second, "all are suspects", func() bool {
			return len(db.liveNodesWith(func(n *nodeState) bool { return n.State == memberlist.StateAlive })) == 1
		})
		s.await(7*time.Second, "all are dead", func() bool { return len(db.liveNodes()) == 1 })
	})
}

func TestReconnectOnRequest(t *testing.T) {
	simulate(t, func(s *sim) {
		s.grow(2, false)
		db, gone := s.nodes[0].db, s.nodes[1]
		gone.cutOff.Store(true)
		time.Sleep(10 * time.Minute)
		if db.nameAt(gone.addr.String()) != gone.name || db.nameAt("192.0.2.99:7946") != "" || db.Join([]string{gone.addr.String()}) == nil {
			s.t.Error("the failed node is unknown, or can be joined")
		}
		db.mu.Lock()
		if answers := db.networks[testNetwork].answers; len(answers) > 0 {
			s.t.Errorf("a failed node needs no confirmation: %v", answers)
		}
		db.mu.Unlock()
		gone.cutOff.Store(false)
		db.Reconnect()
		s.await(time.Second, "the node is back", s.complete)
	})
}
