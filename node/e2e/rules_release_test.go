package e2e

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestRulesWithRelease: a swarm on public addresses has a node from before rules and default sealing, until
// that is upgraded.
func TestRulesWithRelease(t *testing.T) {
	tier.Soak(t) // it needs an older release than the newest
	t.Parallel()
	for name, test := range map[string]func(*testing.T, string){"worker": rulesWithOldWorker, "manager": rulesWithOldManager} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, earlierProgram(t, fourthRelease))
		})
	}
}

func rulesWithOldWorker(t *testing.T, earlier string) {
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "n1", addrs[0]).up().tolerateAbsence()
	old := newNode(t, hosts[1], "old", addrs[1]).upInBackground(earlier, m.joinArgs()...)
	p := newTappedPair(m, old)
	p.expectExposed(m, old)

	m.waitPrints("Ready\nReady", "node", "ls", "--format", "{{.Status}}")
	r := m.run(append([]string{"service", "create", "-d", "--mode", "global", "--label", "ovnd.allow.7001=nodes"}, echoService(t)...)...)
	expectError(t, r, 0, "old", "cannot enforce rules")
	p.there.waitNames("tasks.db", 1)
	p.there.expectRules("db")
	p.there.expectRules("tasks.db")
	if nodes := m.must("service", "ps", "--format", "{{.Node}}", "db"); nodes != "n1" {
		t.Errorf("db has tasks on %q", nodes)
	}

	m.serve("idle", "--network", "net", "--constraint", "node.hostname==old", "host", "sleep", "1000")
	m.refuses("it runs on old", "exec", "idle.1", "true")
	const fromOld = "container:there db 7001 ok 2 4" // as db's node has seen them
	m.waitMentions(fromOld, "flows", "--format", flowFormat)
	m.mustPrint("node old did not answer", "flows")

	old.upgrade()
	p.expectBoth(types.PacketsSealed)
	eventually.NoError(m.t, "a check from a released shim", func() error { _, err := m.try("check", "idle", "here:7001"); return err })
	m.mustPrint(fromOld, "flows", "--format", flowFormat)
	old.upgrade() // at once, so only the upgrade has saved the log
	old.mustPrint("idle container:here 7001 ok", "flows", "--format", flowFormat)
	p.there.mustAsk(nil, "exchange")
	m.waitHealthy()
	for _, addr := range p.here.waitNames("tasks.db", 2) {
		p.here.expectRules(addr)
	}
}

func rulesWithOldManager(t *testing.T, earlier string) {
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	old := newNode(t, hosts[0], "old", addrs[0]).upInBackground(earlier).tolerateAbsence()
	w := newNode(t, hosts[1], "n2", addrs[1]).up(old.joinArgs()...)
	p := newTappedPair(old, w)
	p.expectExposed(w, old)

	// This manager takes the label for any other. The worker does not start the task without its rules.
	old.must(append([]string{"service", "create", "-d", "--restart-delay", brief, "--constraint", "node.hostname==n2", "--label", "ovnd.allow.7001=nodes"}, echoService(t)...)...)
	old.waitMentions("no manager has sent them", "service", "ps", "--no-trunc", "db")

	old.upgrade()
	p.expectBoth(types.PacketsSealed)
	p.here.expectRules(p.here.waitNames("tasks.db", 1)[0])
	w.waitHealthy()
}

// expectExposed checks that packets are clear, and that the newer node warns of it.
func (p *tappedPair) expectExposed(n, old *node) {
	n.t.Helper()
	p.expectWire(types.PacketsClear)
	n.waitPackets(old.addr, types.PacketsClear)
	if w := n.waitWarning(types.WarnClearText); !strings.Contains(w.Remedy, "Upgrade") {
		n.t.Errorf("the warning is %+v", w)
	}
}

// echoService returns the arguments that create the service db, whose tasks are agents.
func echoService(t *testing.T) []string {
	return []string{"--name", "db", "--network", "net", "--env", agentEnv + "=1", "host", testProgram(t), "serve"}
}

// expectRules checks that an agent reaches the echo port of another one, and is refused at its other port.
func (s *sandbox) expectRules(host string) {
	s.node.t.Helper()
	s.open(host)
	s.mustAsk(nil, "exchange")
	s.expectRefused(hostPort(host, agentPort))
}

// expectRefused waits until an agent's connections to an address are refused.
func (s *sandbox) expectRefused(addr string) {
	s.node.t.Helper()
	eventually.NoError(s.node.t, addr+" refuses", func() error {
		switch err := s.ask(nil, "dial", addr); {
		case err == nil:
			return errors.New("it accepts")
		case !strings.Contains(err.Error(), "connection refused"):
			return fmt.Errorf("another error: %w", err)
		}
		return nil
	})
}
