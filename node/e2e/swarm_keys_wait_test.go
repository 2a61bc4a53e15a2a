package e2e

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A node is removed while it is paused, so its session is open. The manager sends it no further key.
func TestRemovedNodeGetsNoKeys(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, privateLAN, 24)
	m := newNode(t, hosts[0], "n1", addrs[0]).up()
	w := newNode(t, hosts[1], "n2", addrs[1]).up(m.joinArgs()...)
	before := m.status().Sealing.Epochs
	eventually.NoError(t, "the worker has keys", func() error { return w.logged("gossip joined") })
	w.suspend()
	m.must("node", "rm", "--force", w.name)
	eventually.True(t, "the manager has a new key", func() bool { return !slices.Equal(m.status().Sealing.Epochs, before) })
	withoutManagers(t, w.host) // or the answer to a heartbeat would end it before it has read the keys
	w.resume()
	w.waitLog("the managers have removed this node")
	if w.logged("gossip keys rotated") == nil {
		t.Error("the removed node has got a new key")
	}
}

// TestRestoreAndRemovals follows backup.md with workers that learn the manager's new address one after the other.
// One node was removed after the backup, and has not heard of it.
func TestRestoreAndRemovals(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	net := newInternet(t, "198.51.100", site{name: "lost"}, site{name: "new"}, site{name: "a"}, site{name: "b"}, site{name: "spare"}, site{name: "stolen"})
	lost := net.first(t, "lost")
	workers := net.join(t, lost, "a", "b", "spare", "stolen")
	a, b, spare, stolen := workers[0], workers[1], workers[2], workers[3]
	token, file := lost.token("worker"), filepath.Join(filepath.Dir(lost.stateDir), "swarm.tar.gz")
	lost.serve("db", "--network", "sealed", "--constraint", "node.hostname==b", "ovnd/whoami")
	client := a.startAgent("--network", "sealed")
	client.waitFetch("http://db/", 1)
	spare.down()
	lost.must("swarm", "backup", file)
	stolenID := stolen.status().NodeID
	stolen.host.Down("eth0")
	lost.must("node", "rm", "--force", stolenID)
	eventually.NoError(t, "the removal is known", func() error { return errors.Join(closed(a, stolen, stolenID), closed(b, stolen, stolenID)) })
	lost.kill()
	lost.host.Down("eth0") // or its kernel would retransmit the news of the removal to the stolen node

	m := newNode(t, net.machines["new"].host, "new", net.machines["new"].public).up("--restore", file)
	before := m.status().Sealing.Epochs
	if r := m.run("node", "rm", "--force", "spare"); !strings.Contains(r.stderr, "would cut them off: a, b, stolen.") {
		t.Fatalf("node rm: %+v", r)
	}
	client.mustAsk(nil, "steady", "http://db/")
	stolen.host.Up("eth0")
	for _, n := range []*node{a, stolen} {
		n.run("up", "--join", token, hostPort(m.addr, 2377)) // the stolen node may be removed before the command ends
	}
	eventually.Within(time.Minute).True(t, "the stolen node is removed again", func() bool {
		return !strings.Contains(m.must("node", "ls", "-q"), stolenID)
	})
	// That is longer than a new leader waits before its first rotation.
	if eventually.Within(35 * time.Second).Holds(func() bool { return !slices.Equal(m.status().Sealing.Epochs, before) }) {
		t.Error("the keys do not wait for b")
	}
	if w := m.waitWarning(types.WarnKeysWaiting); !strings.HasSuffix(w.Cause, ": b") {
		t.Errorf("the warning is %+v", w)
	}
	client.expectNoFailure()
	b.must("up", "--join", token, hostPort(m.addr, 2377))
	eventually.Within(2*time.Minute).NoError(t, "all keys are new", func() error { return errors.Join(a.hasKeysAfter(before), b.hasKeysAfter(before)) })
	m.waitHealthy()
}

// TestLostManagers follows managers.md: it replaces one of three managers, and then loses the quorum.
func TestLostManagers(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	net := newInternet(t, "198.51.100", site{name: "m1"}, site{name: "m2"}, site{name: "m3"}, site{name: "m4"}, site{name: "worker"})
	m := net.first(t, "m1")
	manager := func(name string) *node {
		n := newNode(t, net.machines[name].host, name, net.machines[name].public).up(m.managerArgs()...)
		m.waitPrints("reachable", "node", "inspect", "--format", "{{.ManagerStatus.Reachability}}", name)
		return n
	}
	m2, m3, worker := manager("m2"), manager("m3"), net.join(t, m, "worker")[0]
	m3.kill()
	m.must("node", "demote", "m3")
	m.waitPrints("<nil>", "node", "inspect", "--format", "{{.ManagerStatus}}", "m3")
	m.must("node", "rm", "--force", "m3")
	m4 := manager("m4")

	m2.kill()
	m4.kill()
	for _, n := range []*node{m, worker} {
		eventually.Within(2*time.Minute).NoError(t, n.name+" names the way out", func() error {
			warnings := n.status().Warnings
			if !slices.ContainsFunc(warnings, func(w types.Warning) bool { return strings.Contains(w.Remedy, "ovnd swarm init --force-new-cluster") }) {
				return fmt.Errorf("%v", warnings)
			}
			return nil
		})
	}
	m.must("swarm", "init", "--force-new-cluster")
	for _, name := range []string{"m2", "m4"} {
		m.must("node", "rm", "--force", name)
	}
	m.serve("web", "--network", "sealed", "--constraint", "node.hostname==worker", "ovnd/whoami")
	m.startAgent("--network", "sealed").waitFetch("http://web/", 1)
}
