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
