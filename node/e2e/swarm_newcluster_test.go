package e2e

import (
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A manager creates a new swarm from its state at another address. All its parts use
// the new address: a node that joins can reach the manager's tasks.
func TestForceNewClusterMoves(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	hosts[0].Addr("ens3", "192.0.2.14/24")
	m := newNode(t, hosts[0], "n1", addrs[0]).up()
	m.must("network", "create", "-d", "overlay", "--attachable", "net")
	m.must("swarm", "init", "--force-new-cluster", "--advertise-addr", "192.0.2.14")
	here := m.startAgent("--network", "net")
	w := newNode(t, hosts[1], "n2", addrs[1]).up("--join", m.token("worker"), "192.0.2.14:2377")
	there := w.startAgent("--network", "net")
	eventually.NoError(w.t, "they reach each other", func() error { return there.ask(nil, "canary", here.addr(), canary) })
	if got := m.must("status", "--format", "{{.Addresses.Gossip}} {{.Addresses.DataPath}}"); got != "192.0.2.14:7946 192.0.2.14:4789" {
		t.Error(got)
	}
	if at := there.node.status().Peers; len(at) != 1 || at[0].IP.String() != "192.0.2.14" {
		t.Errorf("the worker's peers: %+v", at)
	}
}
