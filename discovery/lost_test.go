package discovery

import (
	"fmt"
	"net/netip"
	"testing"
	"time"
)

// fateOf returns what a node knows about the endpoint with a host part on network i.
func fateOf(m *machine, i, host int) string {
	snap, addr := m.run.store.Load(testNet(i).ID), testEP(i, host).Addr
	switch {
	case snap.Endpoints.At(addr) != nil:
		return "present"
	case snap.IsLost(addr, ""):
		return "lost"
	}
	return "ended"
}

// Node 0 watches host 1 of node 1, on a plain and on an encrypted network.
func TestLostEndpoints(t *testing.T) {
	t.Parallel()
	const tasks = "task 0 1 2; task 0 2 2; task 1 1 1; task 1 2 1 3s; "
	for name, c := range map[string]struct{ events, want string }{
		"withdrawn":                {"end 0 1 1; end 0 2 1 2s", "ended"},
		"its node is cut off":      {"cut 1 0 0 40s", "lost"},
		"this node is cut off":     {"cut 0 0 0 40s", "lost"},
		"this node restarts":       {"kill 1; crash 0 0 0 50s", "lost"},
		"its node is back without": {"cut 1 0 0 40s; end 0 1 1; end 0 2 1; return 1 0 0 15s", "ended"},
		"withdrawn after a return": {"cut 1 0 0 40s; return 1 0 0 15s; end 0 1 1; end 0 2 1 2s", "ended"},
		"its node is removed":      {"cut 1 0 0 40s; remove 1 0 0 15s", "ended"},
		"its address was reused":   {"cut 1 0 0 40s; task 0 1 1; task 0 2 1 15s; end 0 1 1; end 0 2 1", "ended"},
	} {
		t.Run(name, func(t *testing.T) {
			inModelSwarm(t, 3, tasks+c.events, func(t *testing.T, s *modelSwarm) {
				for i := 1; i <= 2; i++ {
					if got := fateOf(s.machines[0], i, 1); got != c.want {
						t.Errorf("network %d: the endpoint is %s, want %s", i, got, c.want)
					}
				}
			})
		})
	}
}

// The manager's word reaches a worker, and ends only the named task, and only after gossip has lost it.
func TestEndedTasksAreNotLost(t *testing.T) {
	inModelSwarm(t, 3, "task 1 1 1; task 1 2 1; task 2 1 2; task 2 2 2; task 2 1 3; task 2 2 3 3s", func(t *testing.T, s *modelSwarm) {
		tasksAt := func(host int) (ids []string) {
			for i := 1; i <= 2; i++ {
				ids = append(ids, s.machines[1].run.store.Load(testNet(i).ID).Endpoints.At(testEP(i, host).Addr).Name)
			}
			return ids
		}
		later := tasksAt(3)
		expect := func(want string) {
			t.Helper()
			for i, worker := 1, s.machines[1]; i <= 2; i++ {
				listed := worker.run.store.Load(testNet(i).ID).Ended.Len()
				if got := fmt.Sprintf("%s %s %d", fateOf(worker, i, 2), fateOf(worker, i, 3), listed); got != want {
					t.Errorf("network %d has %q, want %q", i, got, want)
				}
			}
		}
		s.machines[0].run.PublishEndedTasks(tasksAt(2))
		s.pass(healingLimit)
		expect("present present 0")
		s.act(event{Action: "cut"}, s.machines[2])
		s.pass(40 * time.Second)
		expect("ended lost 1")
		s.machines[0].run.PublishEndedTasks(later)
		s.pass(healingLimit)
		expect("ended ended 2")
	})
}

// No snapshot of either side takes a running task for an ended one, from the cut until after the return.
func TestLostUntilAnnouncedAgain(t *testing.T) {
	inModelSwarm(t, 3, "task 0 1 2; task 0 2 2; task 1 1 1; task 1 2 1 3s; cut 1", func(t *testing.T, s *modelSwarm) {
		const outage, step = 30 * time.Second, 50 * time.Millisecond
		for at := time.Duration(0); at < outage+2*healingLimit; at += step {
			if s.pass(step); at == outage {
				s.net.mend(s.machines[1].addr)
			}
			for i := 1; i <= 2; i++ {
				if near, far := fateOf(s.machines[0], i, 1), fateOf(s.machines[1], i, 2); near == "ended" || far == "ended" {
					t.Fatalf("network %d after %v: %s at the connected node, %s at the one that was cut off", i, at, near, far)
				}
			}
		}
	})
}

// A node whose VTEP is not its gossip address is recognised by its identity. Lost endpoints do not stay for ever.
func TestLostWithSeparateVTEP(t *testing.T) {
	const name = "ovndbbbbbbbb"
	n, vtep, now := newTestNetwork(t), netip.MustParseAddr("198.51.100.2"), time.Now()
	n.identities[name] = &identity{Name: name, VTEP: vtep}
	n.remote["ep"] = remote{location: &locationRecord{addr: innerIP, vtep: vtep}}
	for _, active := range []bool{true, false} {
		if n.noteIfLost("ep", false, func(string) bool { return active }); (len(n.lost) == 0) != active {
			t.Fatalf("its node is in gossip: %t, lost endpoints: %d", active, len(n.lost))
		}
	}
	back := []Node{{Name: name, Addr: netip.MustParseAddr("192.0.2.2")}}
	if n.expireLost(nil, now.Add(time.Hour)) || n.expireLost(back, now) || !n.expireLost(back, now.Add(deleteDelay)) {
		t.Error("the endpoint does not stay lost until its node has been back for deleteDelay")
	}
	n.noteLost("ep", n.remote["ep"].location)
	if !n.expireLost(nil, time.Now().Add(lostTTL)) || n.lostIDs.Len() > 0 {
		t.Error("the endpoint is still lost after lostTTL")
	}
}
