package e2e

import (
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestJoinAgain follows the advice of a removed node, and removes the former entry of a node that has left
// and joined again.
func TestJoinAgain(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	m, w := managerAndWorker(t)
	m.must("swarm", "update", "--dispatcher-heartbeat", "2s")
	m.must("node", "rm", "--force", w.name)
	w.waitMentions(`"ovnd down" if it runs, then "ovnd up --join`, "status", "--format", "{{.Error}}")
	w.down()
	w.up(m.joinArgs()...)

	former := w.status().NodeID
	w.must("swarm", "leave")
	w.must("swarm", "join", "--token", m.token("worker"), hostPort(m.addr, 2377))
	id := w.status().NodeID
	m.waitPrints(w.name, "node", "inspect", "--format", "{{.Description.Hostname}}", id)
	m.wantResult(m.run("node", "rm", w.name), 1, "is ambiguous.*"+former)
	m.waitSucceeds("node", "rm", former)
	m.waitPrints(id, "node", "ls", "-q", "--filter", "name="+w.name)
}
