package e2e

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// electionTimeout is longer than any follower waits for its leader.
const electionTimeout = 21 * time.Second

// leaderAndFollowers starts three managers.
func leaderAndFollowers(t *testing.T) (leader, a, b *node) {
	t.Helper()
	hosts, addrs := threeMachines(t, privateLAN, 24)
	leader = newNode(t, hosts[0], "leader", addrs[0]).up()
	a = newNode(t, hosts[1], "follower-a", addrs[1]).up(leader.managerArgs()...)
	b = newNode(t, hosts[2], "follower-b", addrs[2]).up(leader.managerArgs()...)
	b.waitPrints("Ready\nReady\nReady", "node", "ls", "--format", "{{.Status}}")
	return leader, a, b
}

func TestReturningFollowerKeepsLeader(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	leader, _, away := leaderAndFollowers(t)
	isDeposed := func() bool { return leader.logged("no longer a leader") == nil }
	cut := func() { away.host.Down("ens3") }
	for _, c := range []struct {
		name          string
		leave, rejoin func()
	}{
		{"cut", cut, func() { away.host.Up("ens3") }},
		{"pause", func() { away.suspend() }, func() { away.resume() }},
		{"restart", cut, func() { away.kill(); away.host.Up("ens3"); away.up() }},
	} {
		c.leave()
		if eventually.Within(electionTimeout).Holds(isDeposed) {
			t.Fatalf("the leader has stepped down during a follower's %s", c.name)
		}
		c.rejoin()
		eventually.Within(2*time.Minute).NoError(t, "the follower has a leader", func() error { return succeeded(away.run("node", "ls")) })
		leader.waitPrints("reachable", "node", "inspect", "--format", "{{.ManagerStatus.Reachability}}", away.name)
		if isDeposed() {
			t.Fatalf("a follower has deposed the leader after a %s", c.name)
		}
	}
}

// The follower's network changes while the leader is silent. A worker would close its connection then.
func TestFollowerKeepsRaftConnection(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	// The agent of a manager that has joined may still have a connection of its own. The first manager's never has.
	a, b, c := leaderAndFollowers(t)
	handed, err := askNode(a, (*client.Client).HandOver)
	if err != nil {
		t.Fatal(err)
	}
	leader := map[string]*node{b.name: b, c.name: c}[handed.Leader]
	a.waitSucceeds("network", "create", "-d", "overlay", "--attachable", "net")
	a.waitSucceeds("run", "--network", "net", "--", "true") // so it has a session with the new leader
	leader.suspend()
	a.host.Addr("ens3", "192.0.2.99/24")
	isClosed := func() bool { return a.logged("client connection is closing") == nil }
	if eventually.Within(5 * time.Second).Holds(isClosed) {
		t.Fatal("the follower has closed its connection to the leader")
	}
	leader.resume()
	a.waitSucceeds("node", "ls")
}

// TestLostLeader follows managers.md: it replaces the leader, right after the election. A manager of Docker makes that
// last long enough for a status.
func TestLostLeader(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	s := newManagers(t, "", "", "docker")
	leader, a := s.nodes[0], s.nodes[1]
	leader.kill()
	const electing = "The managers are electing a leader"
	eventually.NoError(t, "the status names the election", func() error {
		s := a.status()
		if !strings.HasPrefix(s.Error, electing) || !slices.ContainsFunc(s.Warnings, func(w types.Warning) bool { return w.Cause == electing }) {
			return fmt.Errorf("%q, %v", s.Error, s.Warnings)
		}
		return nil
	})
	eventually.Within(time.Minute).NoError(t, "the demotion", func() error { return succeeded(a.run("node", "demote", leader.name)) })
	a.waitPrints("<nil>", "node", "inspect", "--format", "{{.ManagerStatus}}", leader.name)
	if r := a.run("node", "rm", "--force", leader.name); r.code != 0 || strings.Contains(r.stderr, a.name) {
		t.Errorf("node rm: %+v", r)
	}
}

// A request to a frozen leader times out, during the election or after it.
func TestCommandsNameTheElection(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	leader, a, _ := leaderAndFollowers(t)
	leader.suspend()
	defer leader.resume()
	var commands sync.WaitGroup
	for _, command := range []string{"node ls", "swarm unlock-key", "run --network net -- true"} {
		commands.Go(func() {
			r := a.run(strings.Fields(command)...)
			if !strings.Contains(r.stderr, "are electing a leader") && !strings.Contains(r.stderr, "have elected a new leader") {
				t.Errorf("%s: %+v", command, r)
			}
		})
	}
	commands.Wait()
}
