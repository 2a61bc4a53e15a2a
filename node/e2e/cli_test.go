package e2e

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestDockerCLI reads and changes a swarm of two real nodes with the stock CLI.
func TestDockerCLI(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	lab.Program(t, "docker")
	m, w := managerAndWorker(t)
	run := subtests(t, m, w)
	run("commands", func(t *testing.T) { testSwarmCommands(t, m) })
	run("events", func(t *testing.T) { testNetworkEvents(t, m) })
	run("promote and demote", func(t *testing.T) { testPromoteAndDemote(t, m, w) })
	run("leave and join", func(t *testing.T) { testLeaveAndJoin(t, m, w) })
}

// mustUpdate runs a command that reads an object of the swarm and sends it back changed. As in Docker, such a command
// fails if SwarmKit changes the object in between, for example after a join or during an update. It then runs again.
func (n *node) mustUpdate(command func() result) (r result) {
	n.t.Helper()
	eventually.True(n.t, "an update of the current version", func() bool {
		r = command()
		return !strings.Contains(r.stderr, "update out of sequence")
	})
	if r.code != 0 {
		n.t.Fatalf("the update failed: %+v", r)
	}
	return r
}

// changeNode runs a `docker node` command.
func (n *node) changeNode(args ...string) {
	n.t.Helper()
	n.mustUpdate(func() result { return dockerCLI(n, append([]string{"node"}, args...)...) })
}

func testSwarmCommands(t *testing.T, m *node) {
	m.changeNode("update", "--label-add", "zone=a", "n2")
	for _, tc := range []struct {
		args string
		want string // part of standard output
	}{
		{"version", "ovnd"},
		{"info", "Is Manager: true"},
		{"node ls", "Leader"},
		{"node inspect self --pretty", "n1"},
		{"node inspect n2 --format {{.Spec.Labels.zone}}", "a\n"},
		{"swarm join-token -q worker", "SWMTKN-1-"},
		{"network create -d overlay --label a=b net", "\n"},
		{"network ls --filter label=a=b --format {{.Name}}", "net\n"},
		{"network prune -f", "net"},
		{"service ls", "REPLICAS"},
		{"ps", "CONTAINER ID"},
	} {
		r := dockerCLI(m, strings.Fields(tc.args)...)
		if r.code != 0 || !strings.Contains(r.stdout, tc.want) {
			t.Errorf("docker %s: exit %d, stdout %q, stderr %q", tc.args, r.code, r.stdout, r.stderr)
		}
	}
}

// testNetworkEvents finds the events of the network of testSwarmCommands.
func testNetworkEvents(_ *testing.T, m *node) {
	// The CLI sends whole seconds, so anything that happened in the present second is
	// too new.
	eventually.NoError(m.t, "the network's events", func() error {
		r := dockerCLI(m, "events", "--since", "10m", "--until", "0s", "--filter", "type=network")
		if !strings.Contains(r.stdout, "network create") || !strings.Contains(r.stdout, "network remove") {
			return errors.New(r.stdout + r.stderr)
		}
		return nil
	})
}

func testPromoteAndDemote(_ *testing.T, m, w *node) {
	m.changeNode("promote", "n2")
	eventually.NoError(w.t, "n2 is a manager", func() error { return succeeded(dockerCLI(w, "node", "ls")) })
	eventually.NoError(m.t, "n2 is demoted", func() error { return succeeded(dockerCLI(m, "node", "demote", "n2")) })
	eventually.NoError(w.t, "n2 is a worker", func() error {
		if r := dockerCLI(w, "node", "ls"); r.code != 1 || !strings.Contains(r.stderr, "This node is not a swarm manager.") {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
}

func testLeaveAndJoin(t *testing.T, m, w *node) {
	expectError(t, dockerCLI(m, "swarm", "leave"), 1, "Use `--force`")
	if r := dockerCLI(w, "swarm", "leave"); r.code != 0 || !strings.Contains(r.stdout, "Node left the swarm.") {
		t.Errorf("swarm leave: %+v", r)
	}
	if r := dockerCLI(w, "swarm", "join", "--token", m.token("worker"), "127.0.0.2:2377"); r.code != 0 {
		t.Errorf("swarm join after leaving: %+v", r)
	}
	eventually.NoError(w.t, "the node is in the swarm again", func() error {
		_, err := w.tryStatus()
		return err
	})
}

func succeeded(r result) error {
	if r.code != 0 {
		return errors.New(r.stderr)
	}
	return nil
}

// TestBackground uses `up` like a person: it returns when the node is ready, and the
// node runs until `down`.
func TestBackground(t *testing.T) {
	t.Parallel()
	n := newNode(t, lab.New(t).Host("machine"), "n1", "127.0.0.2")
	t.Cleanup(func() { n.run("down") })
	out := n.must("up", "--advertise-addr", "127.0.0.2", "--hostname", "n1")
	if !strings.Contains(out, "Swarm initialized: current node (") || !strings.Contains(out, "ovnd --state-dir ~/ovnd-2 up --advertise-addr 127.0.0.3 --join SWMTKN-1-") {
		t.Errorf("up prints:\n%s", out)
	}
	id := n.must("network", "create", "-d", "overlay", "--attachable", "net")
	if out := n.must("run", "--network", "net", "--hostname", "box", "--env", "X=1", "--workdir", "/usr", "--", "sh", "-c", "hostname; echo $X; pwd"); out != "box\n1\n/usr" {
		t.Errorf("run prints %q", out)
	}
	n.must("down")
	expectError(t, n.run("node", "ls"), 1, "ovnd up")
	if out := n.must("up", "--advertise-addr", "127.0.0.2"); !strings.HasSuffix(out, ", a manager.") {
		t.Errorf("up prints after a restart:\n%s", out)
	}
	if got := n.must("network", "ls", "--no-trunc", "-q", "--filter", "name=net"); got != id {
		t.Errorf("after a restart the network is %q, was %q", got, id)
	}
}

// TestSocketsAreFound starts a user's default node without a runtime directory, as cron
// does, and uses it with one, as after a login.
func TestSocketsAreFound(t *testing.T) {
	needsOrdinaryUser(t, "root's directories do not depend on a login")
	t.Parallel()
	n := newNode(t, lab.New(t).Host("machine"), "n1", "127.0.0.2")
	t.Cleanup(func() { n.run("down") })
	runtime := filepath.Join(filepath.Dir(n.stateDir), "r")
	if err := os.Mkdir(runtime, 0o700); err != nil {
		t.Fatal(err)
	}
	cron := []string{"OVND_STATE_DIR=", "XDG_STATE_HOME="}
	login := append(slices.Clone(cron), "XDG_RUNTIME_DIR="+runtime)
	n.env = cron
	n.must("up", "--advertise-addr", "127.0.0.2")
	n.env = login
	n.must("node", "ls")
	n.must("down")

	n.must("up")
	n.env = cron
	n.must("node", "ls")
	n.env = append(login, "XDG_RUNTIME_DIR=/run/user/nobody") // after su
	n.must("down")
	n.must("up")
	n.must("down")
}

// TestUpJoins calls `up --join` on a machine whose node has already created its own
// swarm. This happens when users start a node before they have the token.
func TestUpJoins(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	h := lab.New(t).Host("machine")
	m := newNode(t, h, "n1", "127.0.0.2").up()
	w := newNode(t, h, "n2", "127.0.0.3")
	t.Cleanup(func() { w.run("down") })
	w.must("up", "--advertise-addr", "127.0.0.3")
	m.must("network", "create", "-d", "overlay", "--attachable", "net")

	token := m.token("worker")
	up, join := []string{"up", "--join", token, "127.0.0.2:2377"}, []string{"swarm", "join", "--token", token, "127.0.0.2:2377"}
	remedy := "ovnd swarm join --token TOKEN 127.0.0.2:2377" // no message shows a token
	expectError(t, w.run(up...), 1, "ovnd swarm leave --force", remedy)
	w.must("down")
	expectError(t, w.run(up...), 1, "ovnd swarm leave --force", remedy) // it stays in its own swarm
	w.must("swarm", "leave", "--force")
	w.must(join...)
	if out := w.must("status", "--format", "{{range .Networks}}{{.Name}} {{end}}"); strings.Count(out, "ingress") != 1 {
		t.Errorf("networks after another swarm: %s", out)
	}

	if out := w.must(up...); !strings.Contains(out, "already up") {
		t.Errorf("in the right swarm, up prints %q", out)
	}
	w.must("down")
	if out := w.must(up...); !strings.Contains(out, "up again") {
		t.Errorf("in the right swarm, up prints %q", out)
	}
	cmdline, err := os.ReadFile("/proc/" + w.must("status", "--format", "{{.PID}}") + "/cmdline")
	if err != nil || bytes.Contains(cmdline, []byte(token)) {
		t.Errorf("every user of the machine can read %q, %v", cmdline, err)
	}
	w.must("swarm", "leave")
	if r := w.run(up...); !strings.Contains(r.stderr, remedy) || strings.Contains(r.stderr, "leave") {
		t.Errorf("in no swarm, up says %q", r.stderr)
	}
	w.must(join...)
	w.must("run", "--network", "net", "--", "true") // at once
}

// TestEphemeral: an ephemeral node leaves nothing behind, in the swarm or on disk.
func TestEphemeral(t *testing.T) {
	t.Parallel()
	h := lab.New(t).Host("machine")
	m := newNode(t, h, "n1", "127.0.0.2").up()
	w := newNode(t, h, "n2", "127.0.0.3").up("--ephemeral", "--join", m.token("worker"), "127.0.0.2:2377")
	m.must("network", "create", "-d", "overlay", "--attachable", "net")
	a := w.startAgent("--network", "net", "--name", "a")
	addr := a.addr()
	w.down()
	m.must("run", "--network", "net", "--ip", addr, "--", "true") // the address is free
	m.waitPrints("n1", "node", "ls", "--format", "{{.Hostname}}")
	err := filepath.WalkDir(w.stateDir, func(path string, d os.DirEntry, err error) error {
		if err == nil && strings.Contains(path, "certificates") {
			t.Errorf("left behind: %s", path)
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
}
