//go:build !race

package netdb

import (
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
)

// One node hears of a short, earlier run of another node only after it has heard of the current run.
func TestLateNewsOfAnEarlierRun(t *testing.T) {
	simulate(t, func(s *sim) {
		s.grow(3, false)
		late, current := s.nodes[1], s.nodes[2]
		earlier := &memberlist.Node{Name: "earlier", Addr: current.addr.Addr().AsSlice(), Port: current.addr.Port()}
		late.db.lib.nodeLock.Lock() // as memberlist does
		late.db.lib.config.Events.NotifyJoin(earlier)
		late.db.lib.config.Events.NotifyLeave(earlier)
		late.db.lib.nodeLock.Unlock()
		if late.has(current.name) {
			t.Fatal("NetworkDB has kept the current run: is displaced.go still needed?")
		}
		s.await(20*time.Second, "the current run's entry is back", s.complete)
		if peers := late.db.Peers(testNetwork); len(peers) != 3 {
			t.Errorf("the nodes on the network are %v", peers)
		}
	})
}

// A node that hears of its own earlier run stays in NetworkDB, unless some node could not tell the two runs apart.
func TestNewsOfOwnEarlierRun(t *testing.T) {
	for _, legacy := range []bool{false, true} {
		simulate(t, func(s *sim) {
			n := s.start(false)
			s.start(legacy)
			s.await(time.Minute, "all have all entries", s.complete)
			n.db.lib.nodeLock.Lock() // as memberlist does
			n.db.lib.config.Events.NotifyJoin(&memberlist.Node{Name: "earlier", Addr: n.addr.Addr().AsSlice(), Port: n.addr.Port()})
			n.db.lib.nodeLock.Unlock()
			if stays := n.has(n.name); stays == legacy {
				t.Errorf("beside a legacy node: %t; it stays: %t", legacy, stays)
			}
		})
	}
}

// A node restarts before the others have missed it. They bury its last run without a suspicion, and so does it.
func TestRestartAtTheSameAddress(t *testing.T) {
	simulate(t, func(s *sim) {
		s.grow(3, false)
		last := s.nodes[2]
		last.cutOff.Store(true)
		s.join(s.openAt(last.addr, false))
		s.await(3*time.Second, "only the new run is known", func() bool {
			return s.all(func(n *simNode) bool { return len(n.db.liveNodes()) == 2 && len(n.db.failedNodes()) == 0 })
		})
		s.await(20*time.Second, "all entries everywhere", s.complete)
		db := s.nodes[0].db
		db.lib.nodeLock.Lock()
		defer db.lib.nodeLock.Unlock()
		if len(db.displaced) > 0 {
			s.t.Errorf("%v stay in doubt", db.displaced)
		}
	})
}

// The only other node has a new name, and does not know this one. It is found at its address before it counts as dead.
func TestRenamedNodeIsFound(t *testing.T) {
	for slept, limit := range map[bool]time.Duration{true: 2 * time.Second, false: 5500 * time.Millisecond} {
		simulate(t, func(s *sim) {
			s.grow(2, false)
			n, last := s.nodes[0], s.nodes[1]
			last.db.SetIdle(false)
			time.Sleep(5 * time.Second)
			last.cutOff.Store(true)
			next := s.openAt(last.addr, false)
			n.db.slept.Store(slept)
			s.await(limit, "the new run knows this node", func() bool { return len(next.db.liveNodes()) == 1 })
		})
	}
}
