package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

const (
	// refusedRelease is 0.11, the newest release that no longer works beside this version.
	refusedRelease = "47bbf25c"
	// refusedGuests is 0.10, the newest release whose guests speak another protocol.
	refusedGuests = "61ba51c1"
	// upgradeStep ends each refusal of a node or guest.
	upgradeStep = `works only with 0.12 or later: upgrade it to 0.12 first, or stop it with "ovnd`
)

// expectRefusal runs a command line with a program. It has to fail, and name a subject and a remedy.
func (n *node) expectRefusal(program, line, subject, remedy string) {
	n.t.Helper()
	said, err := n.tryByOwner(program, strings.Fields(line)...)
	n.t.Logf("%s: %s", line, said)
	if err == nil || !strings.Contains(said, subject) || !strings.Contains(said, remedy) {
		n.t.Errorf("%s: %v, want a refusal with %q and %q", line, err, subject, remedy)
	}
}

// TestOldNodeIsRefused gives this version's commands a running node of 0.11, and then follows their advice.
func TestOldNodeIsRefused(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	old := earlierProgram(t, refusedRelease)
	hosts, addrs := oneMachine(t)
	m := newNode(t, hosts[0], "n1", addrs[0]).upInBackground(old).tolerateAbsence()
	m.exe = old
	m.must("network", "create", "net")
	m.serve("web", "--network", "net", "ovnd/whoami")
	before := taskPIDs(m)
	for _, line := range []string{
		"upgrade", "upgrade --no-check", "up", "service ls", "service rm web", "invite create team --network net --allow web:80", "flows", "ping web", "nc web 80",
	} {
		m.expectRefusal(ovndPath, line, "the node runs ovnd 0.11.0", upgradeStep)
	}
	if after := taskPIDs(m); after != before || m.must("invite", "ls", "-q") != "" {
		t.Errorf("a refused command has changed the node: the tasks were %s, and are %s", before, after)
	}

	m.exe = ovndPath
	if r := m.run("status"); r.code != 0 || !strings.Contains(r.stderr, upgradeStep) {
		t.Errorf("status: %v", r)
	}
	m.must("version")
	m.byOwner(ovndPath, "down")
	m.byOwner(ovndPath, "up")
	m.waitPrints("web 1/1", "service", "ls", "--format", "{{.Name}} {{.Replicas}}")
	m.expectRefusal(old, "service rm web", "this command is ovnd 0.11.0", "install 0.13")
}

// TestOldMemberIsRefused has a worker of 0.11. Its manager is upgraded only while it is stopped.
func TestOldMemberIsRefused(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	old, previous := earlierProgram(t, refusedRelease), newestRelease(t)
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "n1", addrs[0]).upInBackground(previous).tolerateAbsence()
	m.must("swarm", "update", "--dispatcher-heartbeat", "5s") // or the worker may get the long period of a single node
	w := newNode(t, hosts[1], "n2", addrs[1]).upInBackground(old, m.joinArgs()...)
	m.expectRefusal(ovndPath, "upgrade", "node n2 runs ovnd 0.11.0", upgradeStep)
	w.byOwner(ovndPath, "down")
	m.waitPrints("Down", "node", "ls", "--filter", "name=n2", "--format", "{{.Status}}")
	m.upgrade()

	w.byOwner(old, "up")
	m.waitPrints("Ready", "node", "ls", "--filter", "name=n2", "--format", "{{.Status}}")
	m.waitMentions("ovnd on n2 is too old", "status")
	w.byOwner(previous, "upgrade")
	m.waitPrints("0", "status", "--format", "{{len .Warnings}}")

	fresh := newNode(t, hosts[2], "n3", addrs[2])
	t.Cleanup(fresh.killByPID)
	join := func(role string) string {
		return "up --hostname n3 --advertise-addr " + fresh.addr + " --join " + m.token(role) + " " + hostPort(m.addr, 2377)
	}
	fresh.expectRefusal(old, join("worker"), "timeout was reached", "") // 0.11 only logs the reason
	m.waitMentions("A node has failed to join: node n3 runs ovnd 0.11.0", "status")
	fresh.expectRefusal(old, join("manager"), "node n3 runs ovnd 0.11.0", upgradeStep)
	m.must("network", "create", "net") // the quorum has not changed
}

// TestOldGuestIsRefused has a guest of 0.10, whose invitation has no use left.
func TestOldGuestIsRefused(t *testing.T) {
	tier.Soak(t)
	t.Parallel()
	old := earlierProgram(t, refusedGuests)
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "n1", addrs[0]).upInBackground(newestRelease(t)).tolerateAbsence()
	m.must("network", "create", "net")
	m.serve("web", "--network", "net", "ovnd/whoami")
	g := newNode(t, hosts[1], "laptop", "")
	t.Cleanup(g.killByPID)
	g.byOwner(old, "up", "--hostname", g.name, "--join", m.must("invite", "create", "-q", "team", "--network", "net", "--uses", "1"))
	m.expectRefusal(ovndPath, "upgrade", "guest laptop runs ovnd 0.10.0", upgradeStep)
	m.byOwner(ovndPath, "upgrade", "--no-check")
	g.waitMentions("guest laptop runs ovnd 0.10 or older", "status")
	g.byOwner(ovndPath, "down")
	g.expectRefusal(old, "up", "guest laptop runs ovnd 0.10 or older", upgradeStep)
	g.byOwner(ovndPath, "down")
	g.byOwner(ovndPath, "up")
	g.waitPage("web")
}

// TestNewerStateDirIsRefused also checks that no command changes such a directory.
func TestNewerStateDirIsRefused(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	n := newNode(t, hosts[0], "n1", addrs[0]).upInBackground(ovndPath).tolerateAbsence()
	n.must("network", "create", "net")
	file := filepath.Join(n.stateDir, "state-version.json")
	own, err := os.ReadFile(file)
	if err != nil || os.WriteFile(file, []byte(`{"Version":2,"Program":"0.14.0"}`), 0o600) != nil {
		t.Fatalf("cannot replace %s: %v", file, err)
	}
	const subject, remedy = "has version 2, from ovnd 0.14.0", "use ovnd 0.14.0 or later"
	n.expectRefusal(ovndPath, "upgrade", subject, remedy)
	n.byOwner(ovndPath, "down")
	for _, line := range []string{"up", "up --foreground", "uninstall --force", "swarm leave --force"} {
		n.expectRefusal(ovndPath, line, subject, remedy)
	}
	if err := os.WriteFile(file, own, 0o600); err != nil {
		t.Fatal(err)
	}
	n.byOwner(ovndPath, "up")
	n.must("network", "inspect", "net")
}
