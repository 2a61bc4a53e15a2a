package e2e

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A swarm of several nodes refuses a mistyped name, instead of rejecting its tasks for ever.
func TestMistypedImage(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	m := newNode(t, hosts[0], "n1", addrs[0]).up()
	w, bin := newNode(t, hosts[1], "n2", addrs[1]), filepath.Join(filepath.Dir(m.stateDir), "bin")
	if err := errors.Join(os.Mkdir(bin, 0o755), os.WriteFile(filepath.Join(bin, "only-there"), []byte("#!/bin/sh\n"), 0o755)); err != nil {
		t.Fatal(err)
	}
	w.env = append(w.env, "PATH="+bin+":"+os.Getenv("PATH"))
	w.up("--join", m.token("worker"), hostPort(addrs[0], 2377))

	var refused result
	eventually.NoError(m.t, "the worker says that it lacks the program", func() error {
		if refused = m.run("service", "create", "-d", "--name", "typo", "--replicas", "0", "ngnix"); refused.code == 0 {
			m.must("service", "rm", "typo")
			return errors.New("the service was created")
		}
		return nil
	})
	expectError(t, refused, 1, "No such image: ngnix", "write host/ngnix", "ovnd image pull ngnix")
	if out := m.must("service", "ls", "-q"); out != "" {
		t.Errorf("a service was created: %s", out)
	}
	expectError(t, m.run("service", "create", "-d", "--replicas", "0", "only-there"), 0, "Only nodes with a program of that name")
	// The workers may get the program later.
	expectError(t, m.run("service", "create", "-d", "--constraint", "node.role==worker", "ngnix"), 0, "Only nodes with a program of that name")
}
