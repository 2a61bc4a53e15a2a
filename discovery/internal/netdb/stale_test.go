//go:build !race

package netdb

import (
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/moby/moby/v2/daemon/libnetwork/networkdb"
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

// report returns the node's next report, or an empty one.
func (n *simNode) report() (r Report) {
	select {
	case r = <-n.db.Reports():
	case <-time.After(time.Second):
	}
	return r
}

func TestStaleEntryIsDeniedAndBuried(t *testing.T) {
	simulate(t, func(s *sim) {
		s.grow(2, false)
		asker, owner := s.nodes[0], s.nodes[1]
		entries := []Entry{{testTable, testNetwork, "stale", []byte("x")}, {testTable, testNetwork, owner.name, []byte("x")}}
		asker.db.Ask("nobody", testNetwork, entries)
		asker.db.Ask(owner.name, testNetwork, entries)
		if r := owner.report(); r.From != asker.name || !reflect.DeepEqual(r.Stale, entries[:1]) {
			s.t.Errorf("the question is reported as %+v", r)
		}
		owner.db.Deny(asker.name, entries[:1])
		if r := asker.report(); r.From != owner.name || !reflect.DeepEqual(r.Deleted, entries[:1]) {
			s.t.Errorf("the denial is reported as %+v", r)
		}
		time.Sleep(2 * reapPeriod)
		owner.db.Bury([]Entry{{testTable, "not joined", "other", nil}})
		owner.db.Bury(entries)
		buried := owner.db.TableTime()
		owner.db.Bury(entries)
		time.Sleep(time.Second)
		deleted := make(map[string]bool)
		asker.db.WalkTable(testTable, func(_, key string, _ []byte, is bool) bool { deleted[key] = is; return false })
		if !deleted["stale"] || deleted[owner.name] || owner.db.TableTime() != buried {
			s.t.Errorf("deleted: %v; %d changes by the second call", deleted, owner.db.TableTime()-buried)
		}
	})
}

func TestForgottenNetworkIsLeftAgain(t *testing.T) {
	simulate(t, func(s *sim) {
		s.grow(2, false)
		sleeper, n := s.nodes[0], s.nodes[1]
		old := &networkdb.NetworkPushPull{Networks: []*networkdb.NetworkEntry{{NetworkID: "old", NodeName: n.name, LTime: 1}}}
		sleeper.db.lib.config.Delegate.MergeRemoteState(encodeMessage(networkdb.MessageTypePushPull, old), false)
		sleeper.db.SyncWith(n.name)
		if r := n.report(); !slices.Equal(r.Networks, []string{"old"}) {
			s.t.Errorf("the report is %+v", r)
		}
		n.db.LeaveAgain("old")
		n.db.LeaveAgain(testNetwork)
		if time.Sleep(2 * time.Second); len(sleeper.db.Peers("old")) != 0 || !s.complete() {
			s.t.Errorf("the networks have %v and %v", sleeper.db.Peers("old"), sleeper.db.Peers(testNetwork))
		}
	})
}

// A node without digests is probed only a few times for each change.
func TestConfirmationEndsWithoutDigests(t *testing.T) {
	simulate(t, func(s *sim) {
		s.grow(2, false)
		synctest.Wait() // no real answer arrives meanwhile
		db, other := s.nodes[0].db, s.nodes[1].local()
		s.check(db.CreateEntry(testTable, testNetwork, "key", nil))
		for answers := range confirmed + 2 {
			if got := db.networks[testNetwork].answers[other.Name]; got != min(answers, confirmed) {
				s.t.Errorf("%d answers count as %d", answers, got)
			}
			db.lib.config.Ping.NotifyPingComplete(&other, 0, nil)
		}
	})
}
