package e2e

import (
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestFaultByHostname cuts off one slot of a stack's service. Its tasks never become healthy, and run on a worker of
// the newest release.
func TestFaultByHostname(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	m := newNode(t, hosts[0], "n1", addrs[0]).up()
	w := newNode(t, hosts[1], "n2", addrs[1]).upInBackground(newestRelease(t), m.joinArgs()...)
	m.must("network", "create", "--attachable", "net")
	m.serve("shop_db", "--detach", "--label", stackLabel, "--replicas", "2", "--hostname", "db-{{.Task.Slot}}", "--constraint", "node.hostname==n2",
		"--health-cmd", "false", "--health-start-period", "1h", "--network", "net", "--env", agentEnv+"=1", "host", testProgram(t), "serve")
	api, other := m.startAgent("--network", "net", "--name", "api"), m.startAgent("--network", "net", "--name", "other")
	addrOf := func(task string) (addr string) {
		m.waitPrints("running", "container", "inspect", "-f", "{{.State.Status}}", task)
		addr = strings.TrimSpace(m.must("container", "inspect", "-f", "{{.NetworkSettings.Networks.net.IPAddress}}", task))
		eventually.NoError(t, task+" listens", func() error { return other.ask(nil, "dial", hostPort(addr, agentPort), "500ms") })
		return addr
	}
	first, second := addrOf("shop_db.1"), addrOf("shop_db.2")

	m.startFault("api", "db-2", "--cut", "--one-way").waitOutput("from api to shop_db.2")
	api.expectSilence(second)
	api.open(first)
	w.must("kill", "shop_db.2")
	api.expectSilence(addrOf("shop_db.2"))
	m.refuses("db-3 not found", "fault", "api", "db-3", "--cut")
}
