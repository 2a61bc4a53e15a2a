//go:build !race

package netdb

import (
	"crypto/rand"
	"testing"
	"time"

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
