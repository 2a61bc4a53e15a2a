package discovery

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/discovery/internal/netdb"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// parseEvents reads events such as "task 1 2 3 500ms": an action, its node, network and host, and the time until the
// next one. Numbers and the time can be left out from the right.
func parseEvents(text string) (events []event) {
	for line := range strings.SplitSeq(text, ";") {
		words := strings.Fields(line)
		e := event{Action: words[0]}
		for i, word := range words[1:] {
			if then, err := time.ParseDuration(word); err == nil && word != "0" {
				e.Then = then
			} else {
				*[]*int{&e.Node, &e.Network, &e.Host}[i] = int(word[0] - '0')
			}
		}
		events = append(events, e)
	}
	return events
}

// TestFoundHistories repeats the histories after which a swarm once did not heal in time. Networks 2 and 3 are encrypted.
func TestFoundHistories(t *testing.T) {
	for name, h := range map[string]struct {
		nodes, managers int
		events          string
	}{
		"the last task ends":             {3, 1, "task 1 2 1; task 2 2 2 3s; cut 1; end 0 2 2 3s; task 0 2 2"},
		"the owner forgets its release":  {3, 1, "task 1 2 1; task 2 2 2 3s; sleep 1; end 0 2 2 32m"},
		"a deletion is forgotten":        {3, 1, "task 1 1 1; task 2 1 2; task 2 1 3 3s; sleep 1; end 0 1 2 32m"},
		"a leave is forgotten":           {3, 1, "task 1 1 1; task 2 1 2 3s; sleep 1; end 0 1 2 32m"},
		"a remembered task has ended":    {3, 1, "task 1 1 1; task 2 1 2 3s; stop 1; end 0 1 2 3s"},
		"a node has gone in a sleep":     {8, 1, "sleep 1 6s; vanish 2; vanish 3; vanish 4; vanish 5; vanish 6"},
		"only the sleeper knows a node":  {8, 1, "sleep 1 6s; vanish 2; vanish 3; vanish 4; vanish 5; vanish 6; restart 0; restart 7 6s"},
		"nodes restart in a sleep":       {6, 1, "sleep 1 6s; restart 2; restart 3; restart 4 1m; restart 5 1m"},
		"all managers restart":           {4, 3, "sleep 3 3s; stop 0; stop 1; stop 2"},
		"managers on both sides":         {5, 5, "split 2 0 1 1h"},
		"idle nodes share a network":     {8, 1, "client 5 1 1; client 6 1 2; calm; cut 6; client 5 1 3 1300ms"},
		"a restore undoes a removal":     {3, 1, "backup; remove 2 40s; restore"},
		"a restore undoes a service":     {3, 1, "backup; service 0 0 1 3s; restore"},
		"a remembered node is removed":   {4, 1, "stop 1; stop 2; stop 3 3s; return 3 5s; kill 0; kill 3; return 0; remove 3 5m"},
		"a node returns without a task":  {3, 1, "task 1 2 1; task 2 2 2 6s; kill 2; end 0 2 2"},
		"the manager's last run answers": {3, 1, "stop 2 40s; pause 1; remove 1 40s; return 1 7s; kill 0 12s; sleep 0 40s"},
		"a removed node answers first":   {3, 1, "stop 2 3s; pause 1; remove 1 40s; restart 0; cut 0; return 1; return 2 1s"},
		"a refutation is lost":           {8, 1, "loss 0 0 3 20s"},
		"a node restarts in a partition": {3, 3, "task 0 2 1; task 2 2 2 3s; kill 0; cut 1 14s"},
		"a node returns and leaves a network": {6, 3, "task 5 3 1 1s; task 3 3 3 1s; task 3 2 1 1s; task 5 2 3 1s; task 1 1 1 1s; " +
			"task 2 2 3 2s; task 1 2 1; cut 3 3s; stop 0 100ms; end 3 3 2 300ms; task 4 1 3 2s; drain 2 3 3"},
		"a sleeper knows no live node": {3, 1, "task 1 2 2 1s; task 2 1 2 3s; sleep 2 2s; loss 0 0 3 3s; kill 0 3s; vanish 1 14s"},
		"a dead node's packets wait": {3, 1, "task 0 2 3 1s; task 2 2 2 1s; task 0 1 2 1s; task 1 2 1 1s; task 0 1 3 1s; " +
			"task 0 3 2 1s; task 0 3 3 1s; task 0 3 3 1s; split 1 2 1 3s; calm 1 3 3 12s; crash 1 2 3 1s; pause 0 3 2 1s; end 1 2 2 1s; " +
			"task 1 2 3 12s; restart 0 2 2 12s; task 1 2 2; return 1 2 2 12s; end 2 3 3 3s; vanish 1 3 2"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for i := range 2 {
				if r := (history{h.nodes, h.managers, i == 1, parseEvents(h.events)}).play(t); r.err != nil {
					t.Fatalf("%v\n%s", r.err, r.log)
				}
			}
		})
	}
}

// inModelSwarm runs a test with a swarm of one manager, after some events.
func inModelSwarm(t *testing.T, nodes int, events string, test func(*testing.T, *modelSwarm)) {
	inVirtualTime(t, func(t *testing.T) {
		s := newModelSwarm(t, nodes, 1, false)
		defer s.close()
		s.pass(5 * time.Second)
		for _, e := range parseEvents(events) {
			s.act(e, s.machines[e.Node])
			s.pass(e.Then)
		}
		test(t, s)
	})
}

// Workers find each other again although no manager runs that could unite them.
func TestPartitionEndsWithoutManager(t *testing.T) {
	inModelSwarm(t, 5, "kill 0; split 1 0 1 1h; return 1; return 2", func(t *testing.T, s *modelSwarm) {
		eventually.Within(3*healingLimit).True(t, "the workers are together", func() bool { return len(s.machines[1].run.Status().Nodes) == 4 })
	})
}

// A node that was killed announces the end of its last run before it joins under a new name.
func TestRestartEndsLastRun(t *testing.T) {
	inModelSwarm(t, 3, "calm", func(t *testing.T, s *modelSwarm) {
		restarted := s.machines[1]
		former := restarted.run.Status().Name
		s.kill(restarted)
		s.start(restarted)
		for end := time.Now().Add(healingLimit); !restarted.run.Status().Running && time.Now().Before(end); {
			time.Sleep(time.Millisecond) // the join that follows would hide the fault within a round trip
		}
		if slices.ContainsFunc(s.machines[0].run.Status().Nodes, func(n Node) bool { return n.Name == former }) {
			t.Error("the manager still has the last run")
		}
	})
}

// A node that was cut off until the others declared it dead gets no grace for what it has ended meanwhile.
func TestReturnedNodeLeavesAtOnce(t *testing.T) {
	inModelSwarm(t, 3, "task 1 1 1; task 2 1 2 3s; cut 2; end 0 1 2", func(t *testing.T, s *modelSwarm) {
		other, away := s.machines[1].run, s.machines[2]
		eventually.True(t, "it is declared dead", func() bool { return len(other.Status().Nodes) == 2 })
		s.pass(2 * lookInterval)
		other.mu.Lock()
		defer other.mu.Unlock()
		n, identity := other.networks[testNet(1).ID], away.run.Name()
		for _, isBack := range []bool{false, true} {
			if delays := n.delayDelete(identityTable, identity, func(string) bool { return isBack }, nil, time.Now()); delays == isBack {
				t.Errorf("back in gossip: %t, deletion delayed: %t", isBack, delays)
			}
		}
	})
}

// A manager whose workers never return does not keep their endpoints.
func TestManagerAloneForgets(t *testing.T) {
	inModelSwarm(t, 2, "task 1 1 1; task 0 1 2 3s; kill 1; crash 0 3s", func(t *testing.T, s *modelSwarm) {
		manager := s.machines[0].run
		if manager.Status().Remembered == 0 {
			t.Fatal("it remembers nothing")
		}
		eventually.True(t, "it has forgotten them", func() bool { return manager.Status().Remembered == 0 })
	})
}

// A member can show an owner any claim. It gets a release only for the owner's own claim of an endpoint that has ended.
func TestOwnerReleasesOnlyWhatHasEnded(t *testing.T) {
	swarm, l := newTestSwarm(t), newLoop(quiet(t))
	owner, forger := swarm.member("owner", l.Name(), l.cfg.VTEP.String()), swarm.member("owner", "ovndbbbbbbbb", "192.0.2.12")
	live := testEP(0, 9)
	for _, err := range []error{l.SetIdentity(owner.identity(), owner.id.SignEndpoint), l.JoinNetwork(sealedNet(0)), l.AddEndpoint(testNet(0).ID, live)} {
		if err != nil {
			t.Fatal(err)
		}
	}
	for what, c := range map[string]struct {
		key      string
		claim    []byte
		released bool
	}{
		"ended":             {"old", owner.claim("old", ownedIP), true},
		"live":              {live.ID, owner.claim(live.ID, ownedIP), false},
		"forged":            {"old", forger.claim("old", ownedIP), false},
		"under another key": {"other", owner.claim("old", ownedIP), false},
		"junk":              {"old", []byte{0xff}, false},
	} {
		release := l.releaseOfLocked(netdb.Entry{Table: peerTable, Network: testNet(0).ID, Key: c.key, Value: c.claim})
		if (release != nil) != c.released {
			t.Errorf("%s: the answer is %x", what, release)
		}
	}
}
