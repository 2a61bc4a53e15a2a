package e2e

import "testing"

// A swarm of several nodes refuses a mistyped name, instead of rejecting its tasks for ever.
func TestMistypedImage(t *testing.T) {
	t.Parallel()
	hosts, addrs := oneMachine(t)
	m := newNode(t, hosts[0], "n1", addrs[0]).up()
	newNode(t, hosts[1], "n2", addrs[1]).up("--join", m.token("worker"), hostPort(addrs[0], 2377))

	expectError(t, m.run("service", "create", "-d", "ngnix"), 1, "No such image: ngnix", "write host/ngnix", "ovnd image pull ngnix")
	if out := m.must("service", "ls", "-q"); out != "" {
		t.Errorf("a service was created: %s", out)
	}
	// Only the worker knows its programs.
	expectError(t, m.run("service", "create", "-d", "--constraint", "node.role==worker", "ngnix"), 0, "Only nodes with a program of that name")
}
