//go:build !race

package netdb

import (
	"fmt"
	"testing"
	"time"
)

// The answer about one network does not end the first sync of another.
func TestFirstSyncAwaitsItsAnswer(t *testing.T) {
	t.Parallel()
	simulate(t, func(s *sim) {
		s.grow(1, false)
		const empty = "empty"
		s.check(s.nodes[0].db.JoinNetwork(empty))
		s.nodes[0].slowStreams.Store(true)
		s.check(s.nodes[0].db.CreateEntry(testTable, testNetwork, "large", make([]byte, 4*slowStream)))
		n := s.start(false)
		s.check(n.db.JoinNetwork(empty))
		s.await(10*time.Second, "the first sync", func() bool { return n.db.Synced(testNetwork) })
		if !n.has("large") {
			t.Error("the network counts as synced before its entries have arrived")
		}
	})
}

func TestFirstSyncTriesAnotherNode(t *testing.T) {
	simulate(t, func(s *sim) {
		s.grow(2, false)
		s.nodes[0].db.SetIdle(false)  // the first choice
		s.nodes[0].noDial.Store(true) // an answer needs a connection of its own
		n := s.start(false)
		if took := s.await(2*hedgeDelay, "the first sync", func() bool { return n.db.Synced(testNetwork) }); took < hedgeDelay {
			s.t.Errorf("synced after %v: the busy node was not asked first", took)
		}
		if n.db.syncTables(s.nodes[0].name, []string{testNetwork}) == nil {
			s.t.Error("a sync without an answer succeeds")
		}
	})
}

func TestFirstSyncWithoutUDP(t *testing.T) {
	simulate(t, func(s *sim) {
		s.grow(2, false)
		n := s.open(false)
		n.noUDP.Store(true)
		s.join(n)
		s.await(time.Second, "the first sync", func() bool { return n.db.Synced(testNetwork) })
	})
}

// A first sync ends when the network is left or has no other node. Until it succeeds, no entries are passed on.
func TestFirstSyncEnds(t *testing.T) {
	simulate(t, func(s *sim) {
		other := s.start(false)
		other.noDial.Store(true)
		db := s.start(false).db
		expect := func(when string, joined *joinedNetwork, running, inSync bool) {
			s.t.Helper()
			time.Sleep(10 * time.Second)
			db.mu.Lock()
			defer db.mu.Unlock()
			db.RLock()
			defer db.RUnlock()
			if passesOn := db.lib.networks[testNetwork].inSync; (joined.cancel != nil) != running || passesOn != inSync {
				s.t.Errorf("%s: %+v; entries are passed on: %t", when, joined, passesOn)
			}
		}
		first := db.networks[testNetwork]
		expect("without an answer", first, true, false)
		s.check(db.LeaveNetwork(testNetwork))
		s.check(db.JoinNetwork(testNetwork))
		expect("after leaving", first, false, false)
		s.check(other.db.LeaveNetwork(testNetwork))
		expect("alone", db.networks[testNetwork], false, false)
		other.noDial.Store(false)
		s.check(other.db.JoinNetwork(testNetwork))
		expect("with an answer", db.networks[testNetwork], false, true)
	})
}

func TestOnlyLegacyNodesAreGreeted(t *testing.T) {
	simulate(t, func(s *sim) {
		s.grow(2, false)
		s.grow(2, true)
		for limit, want := range map[int]time.Duration{1: 1, 5: 2} {
			began := time.Now()
			if s.nodes[0].db.Greet(s.t.Context(), limit); time.Since(began) != want*2*latency {
				s.t.Errorf("limit %d: took %v, want %d connections", limit, time.Since(began), want)
			}
		}
	})
}

func TestMismatchIsRepairedOnce(t *testing.T) {
	simulate(t, func(s *sim) {
		s.grow(2, false)
		db, other := s.nodes[0].db, s.nodes[1].local()
		db.mu.Lock()
		for i := range maxRepaired {
			db.repaired[fmt.Sprint(i)] = 1
		}
		db.mu.Unlock()
		tables := &digests{membership: db.currentDigests().membership, networks: map[uint64]uint64{tagOf(testNetwork): 1}}
		for i, step := range []struct {
			theirs *digests
			fails  bool
			dials  int64
		}{{new(digests), true, 1}, {new(digests), false, 1}, {new(digests), false, 0}, {tables, false, 3}, {tables, false, 0}} {
			s.nodes[0].noDial.Store(step.fails)
			if got := s.dialsDuring(func() { db.compare(other, step.theirs) }); got != step.dials {
				s.t.Errorf("step %d: %d connections, want %d", i, got, step.dials)
			}
			time.Sleep(15 * time.Second)
		}
		if len(db.repaired) != 1 {
			s.t.Errorf("%d repairs are remembered", len(db.repaired))
		}
		began := time.Now()
		if db.syncAll(other); !db.agreedSince("", began) || !db.agreedSince(testNetwork, began) {
			s.t.Error("a sync does not count as an agreement")
		}
	})
}

func TestLateAnswerDoesNotCountAfterLeaving(t *testing.T) {
	simulate(t, func(s *sim) {
		s.grow(2, false)
		left := &joinedNetwork{answer: make(chan struct{})}
		close(left.answer)
		if s.nodes[0].db.tryFirstSync(testNetwork, left, s.nodes[1].local(), true); left.synced {
			s.t.Error("an earlier membership counts as synced")
		}
	})
}

// A dead node appears on a network while this one joins it, and NetworkDB tries to sync with it.
func TestJoinDoesNotWaitForASync(t *testing.T) {
	simulate(t, func(s *sim) {
		s.grow(2, false)
		s.check(s.nodes[1].db.JoinNetwork("other"))
		time.Sleep(5 * time.Second)
		s.nodes[1].cutOff.Store(true)
		began := time.Now()
		if err := s.nodes[0].db.joinUnsynced("other"); err != nil || time.Since(began) != pingStagger {
			s.t.Errorf("%v after %v", err, time.Since(began))
		}
	})
}
