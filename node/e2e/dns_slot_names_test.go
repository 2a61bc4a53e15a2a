package e2e

import (
	"fmt"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// createMembers returns the command for the service db, whose two tasks run a script, and start until check passes.
func createMembers(check, script string, flags ...string) []string {
	args := append([]string{
		"service", "create", "--name", "db", "--network", "name=net,alias=store", "--hostname", "db-{{.Task.Slot}}", "--replicas", "2",
		"--health-cmd", check, "--health-interval", "300ms", "--health-retries", "10000", "--update-monitor", brief,
	}, flags...)
	return append(args, "host", "sh", "-c", script)
}

// waitNoName waits until a name has no address, neither inside nor outside.
func (s *sandbox) waitNoName(name string) {
	s.node.t.Helper()
	eventually.NoError(s.node.t, name+" has no address", func() error {
		var addrs []string
		if err := s.ask(&addrs, "lookup", name); err == nil || !strings.Contains(err.Error(), "no such host") {
			return fmt.Errorf("%v, %w", addrs, err)
		}
		return nil
	})
}

// TestSlotNames: tasks that never become healthy have their names from their first lookup, on nodes and guests.
// Without tasks the names stay inside: the lab has no name server, so a forwarded query would fail differently.
func TestSlotNames(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	getent := lab.Program(t, "getent")
	m, w := managerAndWorker(t)
	m.must("network", "create", "--attachable", "net")
	m.must(createMembers("false", getent+` -s dns hosts $HOSTNAME && echo found $HOSTNAME; exec sleep 1000`, "-d", "--label", "ovnd.slots=stable")...)
	guest := newNode(t, m.host, "guest", "")
	guest.start("up", "--foreground", "--join", m.must("invite", "create", "-q", "--network", "net", "team"))
	guest.waitReady()
	clients := []*sandbox{w.startAgent("--network", "net"), guest.startAgent("--network", "net")}
	for _, slot := range []string{"1", "2"} {
		m.waitMentions("found db-"+slot, "service", "logs", "db")
		for _, c := range clients {
			c.waitNames("store."+slot, 1)
			c.node.waitMentions("db-"+slot, "run", "--network", "net", "--", getent, "hosts", c.waitNames("db-"+slot, 1)[0])
			c.waitNoName("tasks.db")
		}
	}
	m.must("service", "scale", "-d", "db=0")
	for _, c := range clients {
		c.waitNoName("db-2")
		c.waitNoName("store.2")
	}
	m.wantResult(m.run("check", clientService(m), "db-2:80"), 1, "service db has no task in the slot", "scale db=1")
}

func clientService(m *node) string {
	m.serve("client", "--network", "net", "ovnd/whoami")
	return "client"
}

// TestSlotNamesFollowLabel: the label applies to starting tasks, and their node remembers it without a manager.
func TestSlotNamesFollowLabel(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	m, w := managerAndWorker(t)
	m.tolerateAbsence().must("network", "create", "--attachable", "net")
	m.must(createMembers("false", "exec sleep 1000", "-d", "--constraint", "node.hostname==n2")...)
	client := w.startAgent("--network", "net")
	client.waitNames("members.db", 2)
	client.waitNoName("db-2")
	m.must("service", "update", "-d", "--label-add", "ovnd.slots=stable", "db")
	client.waitNames("db-2", 1)
	m.down()
	w.kill()
	w.start("up", "--foreground")
	client.waitNames("db-2", 1)
	m.up().waitSucceeds("service", "update", "-d", "--label-rm", "ovnd.slots", "db")
	client.waitNoName("db-2")
	client.waitNames("members.db", 2)
}

// TestSlotNamesAdvice: the commands advise the label to tasks that need each other, and the advice works.
func TestSlotNamesAdvice(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	check := lab.Program(t, "getent") + " hosts db.1 db.2"
	m, _ := managerAndWorker(t)
	m.must("network", "create", "net")
	const advice = "ovnd service update --label-add ovnd.slots=stable "
	create := m.attend(m.command(t.Context(), createMembers(check, "exec sleep 1000")...))
	create.waitOutput(advice + "db")
	m.wantResult(m.run("check", "db", "db-2:80"), 1, advice+"db")
	m.wantResult(m.run("check", clientService(m), "db-2:80"), 1, advice+"db")
	m.must(strings.Fields(advice + "db")[1:]...)
	create.waitOutput("converged")

	// These tasks fail before they report their wait.
	file := readableFile(t, "stack.yml", `services:
  db:
    image: host
    command: [sleep, "1000"]
    healthcheck: {test: "`+check+`", interval: 300ms}
    deploy: {replicas: 2}
`)
	m.attend(m.command(t.Context(), "stack", "deploy", "--detach=false", "-c", file, "app")).waitOutput(advice + "app_db")
}

// TestSlotNamesWithoutTUN: the proxy and the name server of a node without TUN lead to its unhealthy task.
func TestSlotNamesWithoutTUN(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	curl, dig := lab.Program(t, "curl"), lab.Program(t, "dig")
	hosts, addrs := oneMachine(t)
	m := newNode(t, hosts[0], "n1", addrs[0]).up("--tun", "never", "--proxy", "1080", "--dns", "127.0.0.1:5300")
	m.must("network", "create", "--attachable", "net")
	m.serve("db", "-d", "--network", "name=net,alias=store", "--hostname", "db-{{.Task.Slot}}", "--label", "ovnd.slots=stable",
		"-p", "8080:80", "--health-cmd", "false", "--health-retries", "10000", "ovnd/whoami")
	eventually.True(t, "the proxy reaches store.1", func() bool {
		return m.program(nil, curl, "-fsS", "--noproxy", "", "-x", "socks5h://127.0.0.1:1080", "http://store.1/").code == 0
	})
	m.wantResult(m.program(nil, dig, "+short", "-p", "5300", "@127.0.0.1", "db-1.net"), 0, `^10\.`)
}
