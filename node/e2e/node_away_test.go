package e2e

import (
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestTaskWithoutNode: while its node is down, a task keeps its process, its address
// and its connections. The task must not see the directories of its user's other nodes.
func TestTaskWithoutNode(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	m, other := newNode(t, hosts[0], "n1", addrs[0]), newNode(t, hosts[1], "n2", addrs[1])
	home := "HOME=" + t.TempDir() // nodes of one user share the home directory
	m.env, other.env = append(m.env, home), append(other.env, home)
	m.up().tolerateAbsence()
	other.up(m.joinArgs()...)
	other.down()
	m.must("network", "create", "-d", "overlay", "--attachable", "net")
	m.serve("echo", "--constraint", "node.hostname==n1", // the swarm has not noticed that the other is down
		"--network", "net", "--env", agentEnv+"=1", "host", testProgram(t), "serve")
	container := m.must("ps", "-q", "--no-trunc")
	client := m.startAgent("--network", "net")
	client.open("tasks.echo:7001")
	client.mustAsk(nil, "exchange")

	for _, n := range []*node{m, other} {
		if seen := m.must("exec", container, "ls", "-A", n.stateDir); strings.TrimSpace(seen) != "" {
			t.Errorf("the task sees the files of node %s: %s", n.name, seen)
		}
	}

	m.kill()
	time.Sleep(15 * time.Second) // the absence is the subject; a longer one must do no harm
	m.up()
	client.mustAsk(nil, "exchange")
	if now := m.must("ps", "-q", "--no-trunc", "--filter", "name=echo"); now != container {
		t.Errorf("container %s was replaced by %s", container, now)
	}
}
