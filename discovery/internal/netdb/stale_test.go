//go:build !race

package netdb

import (
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
)

// Docker's nodes and earlier releases answer a question with their deleted entries, also after they have left the network.
func TestLegacyNodeAnswers(t *testing.T) {
	simulate(t, func(s *sim) {
		asker, owner := s.start(false), s.start(true)
		s.await(time.Minute, "all have all entries", s.complete)
		s.check(owner.lib.LeaveNetwork(testNetwork))
		s.await(time.Minute, "the entry is gone", func() bool { return !asker.has(owner.name) })
		asker.db.Ask(owner.name, testNetwork, []Entry{{testTable, testNetwork, owner.name, []byte("old")}})
		select {
		case r := <-asker.db.Reports():
			if r.From != owner.name || len(r.Deleted) != 1 || r.Deleted[0].Key != owner.name {
				t.Errorf("the answer is %+v", r)
			}
		case <-time.After(time.Second):
			t.Error("no answer")
		}
	})
}

// One node suspects another, which has refuted that suspicion before.
func TestMissedRefutation(t *testing.T) {
	simulate(t, func(s *sim) {
		s.grow(3, false)
		s.await(time.Minute, "all have all entries", s.complete)
		time.Sleep(10 * time.Second)
		lib, name := s.nodes[1].db.lib, s.nodes[2].name
		lib.nodeLock.Lock()
		for _, n := range *lib.nodes {
			if n.Name == name {
				n.State, n.StateChange, n.Incarnation = memberlist.StateSuspect, time.Now(), n.Incarnation-1
			}
		}
		lib.nodeLock.Unlock()
		s.await(4*time.Second, "the suspicion ends", func() bool {
			return len(s.nodes[1].db.liveNodesWith(func(n *nodeState) bool { return n.State == memberlist.StateSuspect })) == 0
		})
	})
}

// Of many idle nodes, a few share a network. One of them misses an entry there.
func TestEntriesAreConfirmed(t *testing.T) {
	simulate(t, func(s *sim) {
		s.grow(30, false)
		few := s.nodes[26:]
		for _, n := range few {
			s.check(n.db.JoinNetwork("small"))
		}
		for _, key := range []string{"a", "b", "c", "d", "e", "f"} {
			time.Sleep(20 * time.Second)
			few[1].cutOff.Store(true)
			s.check(few[0].db.CreateEntry(testTable, "small", key, []byte(key)))
			time.Sleep(4 * time.Second)
			few[1].cutOff.Store(false)
			s.await(8*time.Second, "the entry arrives", func() bool {
				_, err := few[1].db.GetEntry(testTable, "small", key)
				return err == nil
			})
		}
	})
}

// An entry of a new run outranks that of the last run, although the new run makes it before it hears from any node.
func TestNewRunOutranksLastOne(t *testing.T) {
	simulate(t, func(s *sim) {
		other, last := s.start(false), s.start(false)
		hasValue := func(want string) func() bool {
			return func() bool {
				value, _ := other.db.GetEntry(testTable, testNetwork, "key")
				return string(value) == want
			}
		}
		s.check(last.db.CreateEntry(testTable, testNetwork, "key", nil))
		for range 100 {
			s.check(last.db.UpdateEntry(testTable, testNetwork, "key", []byte("last")))
		}
		s.await(time.Minute, "the last run's entry", hasValue("last"))
		next := s.open(false)
		s.check(next.db.JoinNetwork(testNetwork))
		s.check(next.db.CreateEntry(testTable, testNetwork, "key", []byte("next")))
		s.check(next.db.Join([]string{other.addr.String()}))
		s.await(time.Minute, "the new run's entry", hasValue("next"))
	})
}
