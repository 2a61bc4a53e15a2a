package e2e

import (
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestSealedRejoin: a node leaves an encrypted network and joins it again at once, when
// its only task there is replaced, and when one `ovnd run` follows another. Both happen
// after the other nodes have stopped repeating their records for a new node.
func TestSealedRejoin(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	nodes := threeNodes(t, hosts, addrs)
	m, w := nodes[0], nodes[1]
	for _, name := range []string{"runs", "tasks"} {
		m.must("network", "create", "-d", "overlay", "--attachable", "--opt", "encrypted", name)
	}
	m.startAgent("--network", "runs", "--name", "stays")
	first := w.startAgent("--network", "runs")
	first.waitNames("stays", 1)

	client := m.startAgent("--network", "tasks")
	m.serve("web", "--mode", "global", "--network", "tasks", "ovnd/whoami")
	client.waitFetch("http://web/", 3)
	for range 2 {
		w.must("kill", w.must("ps", "-q", "--filter", "label=com.docker.swarm.service.name=web"))
		client.waitFetch("http://web/", 3)
	}

	first.stdin.Close()
	<-first.process.Done()
	w.startAgent("--network", "runs").waitNames("stays", 1)
}

// TestNamesAtOnce looks up a name once, at the start of the only process on a network.
// The node has either just joined the swarm, or was killed and has restarted before its
// last run was announced as ended.
func TestNamesAtOnce(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	m := newNode(t, hosts[0], "n1", addrs[0]).up()
	m.must("network", "create", "-d", "overlay", "--attachable", "plain")
	m.must("network", "create", "-d", "overlay", "--attachable", "--opt", "encrypted", "sealed")
	m.startAgent("--network", "plain", "--network", "sealed", "--name", "there")
	w := newNode(t, hosts[1], "n2", addrs[1])
	w.startsAndFinds("plain", "there", "--join", m.token("worker"), hostPort(addrs[0], 2377))
	for _, network := range []string{"plain", "sealed"} {
		w.kill()
		w.startsAndFinds(network, "there")
	}
}

// learningTime is how long after its start a node waits for gossip, at least, before it reports
// a name as missing.
const learningTime = 4 * time.Second

// startsAndFinds starts the node and looks up a name from the first process on a network. The
// name must not be reported as missing within learningTime. Only the long form, on an idle
// machine, requires that gossip brings it in that time.
func (n *node) startsAndFinds(network, name string, args ...string) {
	n.t.Helper()
	began := time.Now()
	n.up(args...)
	_, err := n.try("run", "--network", network, "--", "getent", "hosts", name)
	if err == nil {
		return
	}
	if took := time.Since(began); took < learningTime || tier.Soaking() {
		n.t.Fatalf("%v after the node's start: %v", took, err)
	}
	a := n.startAgent("--network", network)
	a.waitNames(name, 1)
	a.stdin.Close() // the next process is the first one too
	<-a.process.Done()
}
