//go:build !race

package netdb

import (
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
