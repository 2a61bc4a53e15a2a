package e2e

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

const flowFormat = "{{.From}} {{.To}} {{.Port}} {{.Verdict}} {{.Connections}} {{.Bytes}}"

// waitFlows waits until `flows` prints exactly some rows.
func (n *node) waitFlows(want []string, args ...string) {
	n.t.Helper()
	eventually.NoError(n.t, "flows "+strings.Join(args, " "), func() error {
		got, err := n.try(append([]string{"flows", "--format", flowFormat}, args...)...)
		if sortLines(got) != sortLines(strings.Join(want, "\n")) {
			return fmt.Errorf("got\n%s\nwant\n%s\n%w", got, strings.Join(want, "\n"), err)
		}
		return nil
	})
}

// TestFlows has the ways to a service that TestRules lacks, and what happens to the log when nodes come and go.
func TestFlows(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "n1", addrs[0]).up().tolerateAbsence()
	w := newNode(t, hosts[1], "n2", addrs[1]).up(m.joinArgs()...)
	m.must("network", "create", "--attachable", "net")
	m.serve("echo", "--network", "net", "--constraint", "node.hostname==n2", "--env", agentEnv+"=1", "--label", "ovnd.allow.7001=nodes,invite:carol,outside",
		"-p", "7101:7001", "-p", "mode=host,published=7102,target=7001", "host", testProgram(t), "serve")
	eventually.NoError(m.t, "a ping is answered", func() error { // the first one attaches the manager to the network
		_, err := m.try("ping", "--network", "net", "echo")
		if err != nil && strings.Contains(err.Error(), "does not allow") {
			t.Fatalf("rules do not apply to a member's ping: %v", err)
		}
		return err
	})
	follower := m.attend(m.command(t.Context(), "flows", "--follow", "--since", "1h", "--format", flowFormat))
	g := newNode(t, hosts[2], "bob", "")
	g.start("up", "--foreground", "--hostname", "bob", "--join", m.must("invite", "create", "-q", "--network", "net", "carol"))
	g.waitReady()
	g.refuses("on a manager", "flows")

	text := strings.Repeat("0123456789", 200_000)
	for _, n := range []*node{m, w, g} { // by packets, by the kernel, and by the guests' link
		if r := n.runWith(strings.NewReader(text), "nc", "--network", "net", "echo", "7001"); r.stdout != text {
			t.Fatalf("nc on %s: %d bytes, %s", n.name, len(r.stdout), r.stderr)
		}
	}
	for _, published := range []string{hostPort(addrs[0], 7101), hostPort(addrs[1], 7101), hostPort(addrs[1], 7102)} {
		if err := hosts[2].Do(func() error { return echoOnce(published, text) }); err != nil {
			t.Fatal(err)
		}
	}
	g.refuses("ovnd.allow.7000", "nc", "echo", "7000")
	all := []string{
		"node:n1 echo 7001 ok 1 4000000", "node:n2 echo 7001 ok 1 4000000", "guest:bob echo 7001 ok 1 4000000",
		addrs[2] + " echo 7001 ok 3 12000000", "guest:bob echo 7000 denied 1 0",
	}
	m.waitFlows(all)
	follower.waitOutput(all[4])
	if got := m.must("flows", "--suggest"); !strings.Contains(got, `ovnd.allow.7001: "invite:carol, nodes, outside"`) {
		t.Errorf("it suggests\n%s", got)
	}
	w.waitFlows(all[4:], "--denied") // as the server's node has seen it

	outside := listenOutside(t, g, addrs[2])
	task := w.sandbox([]string{"--network", "net", "--name", "job", "--env", agentEnv + "=1"}, testProgram(t))
	task.waitOutput("agent ready")
	task.mustAsk(nil, "dial", outside)
	_ = task.ask(nil, "dial", "240.0.0.1:9", silence) // the egress refuses reserved addresses
	_ = task.ask(nil, "dial", "nosuch.invalid.:80", silence)
	m.waitFlows([]string{"container:job " + addrs[2] + " 7200 ok 1 0"}, "--to", "192.0.2.0/24")
	m.waitFlows([]string{"container:job 240.0.0.1 9 denied 1 0"}, "--from", "job", "--denied")
	m.waitMentions("container:job nosuch.invalid 0 no-name", "flows", "--format", flowFormat)

	testProbesAndAudit(m, g)
	w.down()
	if r := m.run("flows", "--from", "guest:*", "--format", flowFormat); !strings.Contains(r.stderr, "node n2 did not answer") || !strings.Contains(r.stdout, all[2]) {
		t.Errorf("without the worker: %+v", r)
	}
	w.up("--no-flow-log")
	m.waitFlows(all, "--to", "echo")
	if r := m.run("flows"); !strings.Contains(r.stderr, "node n2: its flow log is off") {
		t.Errorf("with a log that is off: %+v", r)
	}
	testFlowLogCannotBeSaved(t, m)
}

// testProbesAndAudit tries rules on a service of a stack, by its short name.
func testProbesAndAudit(m, g *node) {
	m.serve("shop_db", "--network", "net", "--label", "com.docker.stack.namespace=shop", "--label", "ovnd.allow.80=invite:carol",
		"--label", "ovnd.audit=true", "ovnd/whoami")
	m.waitChecks("echo shop_db:80", `warn +rules .*would deny port 80 for echo`, `'ovnd.allow.80=invite:carol,echo' shop_db`, `ok +port`)
	m.waitChecks("db shop_db:80", `ok +rules`)
	g.waitChecks("shop_db:80", `ok +port`)
	m.waitSucceeds("nc", "--network", "net", "shop_db", "80")
	m.waitPrints("node:n1 ok (would be denied)", "flows", "--to", "db", "--denied", "--format", "{{.From}} {{.VerdictText}}")
	m.waitMentions("guest:bob ok (check)", "flows", "--to", "db", "--format", "{{.From}} {{.VerdictText}}")
	if got := m.must("flows", "--to", "db", "--suggest"); !strings.HasSuffix(got, `ovnd.allow.80: "nodes"`) {
		m.t.Errorf("it suggests\n%s", got)
	}
	m.must("service", "update", "-d", "--label-rm", "ovnd.audit", "shop_db")
	m.waitChecks("echo shop_db:80", `fail +rules`)
}

func testFlowLogCannotBeSaved(t *testing.T, m *node) {
	dir := filepath.Join(m.stateDir, "flow-log")
	eventually.NoError(m.t, "the directory is a file", func() error { return errors.Join(os.RemoveAll(dir), os.WriteFile(dir, nil, 0o600)) })
	eventually.NoError(m.t, "a save fails", func() error {
		m.run("nc", "--network", "net", "echo", "7000")
		_, err := askNode(m, func(c *client.Client, ctx context.Context) (any, error) { return nil, c.SaveFlows(ctx) })
		if err == nil {
			return errors.New("it works")
		}
		return nil
	})
	m.waitWarning(types.WarnFlowLog)
	m.waitSucceeds("nc", "--network", "net", "echo", "7001")
}

// echoOnce sends a text on a new connection, and reads it back.
func echoOnce(addr, text string) error {
	c, err := net.DialTimeout("tcp", addr, dialPatience)
	if err != nil {
		return err
	}
	defer c.Close()
	go func() { _, _ = io.WriteString(c, text) }() // else the echo is too short
	_, err = io.CopyN(io.Discard, c, int64(len(text)))
	return err
}

// listenOutside opens a port on a node's machine.
func listenOutside(t *testing.T, n *node, addr string) string {
	at := hostPort(addr, 7200)
	var l net.Listener
	if err := n.host.Do(func() (err error) { l, err = net.Listen("tcp", at); return err }); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go serve(l, func(net.Conn) {})
	return at
}

// flowTotals are connections and bytes, by client, server, port and verdict.
type flowTotals map[string][2]int

func (s flowTotals) add(from, to string, port int, proto, verdict string, connections, bytes int) {
	if strings.HasPrefix(from, "container:") { // the names of commands are random
		from = "container:"
	}
	key := fmt.Sprintf("%s %s %d/%s %s", from, to, port, proto, verdict)
	s[key] = [2]int{s[key][0] + connections, s[key][1] + bytes}
	if s[key] == [2]int{} {
		delete(s, key)
	}
}

func (s flowTotals) addLog(m *node, sign int) error {
	r, err := askNode(m, func(c *client.Client, ctx context.Context) (types.FlowReport, error) {
		return c.Flows(ctx, types.FlowQuery{})
	})
	if len(r.Warnings) > 0 {
		return fmt.Errorf("warnings: %v", r.Warnings)
	}
	for _, f := range r.Flows {
		if f.Verdict == types.VerdictOK || f.Verdict == types.VerdictDenied {
			s.add(f.From, f.To, int(f.Port), f.Proto, f.Verdict, sign*int(f.Connections), sign*int(f.Bytes))
		}
	}
	return err
}

// flowName returns the client's name in flowTotals.
func (c *ruleClient) flowName() string {
	switch {
	case c.name == "proxy":
		return "node:n1"
	case c.name == "side":
		return "node:n3"
	case c.service == "":
		return "container:"
	}
	return c.service
}

// flowLog tries the whole matrix once. The log has to grow by the connections and bytes that the clients have counted.
func (s *ruleSwarm) flowLog(t *testing.T) {
	before, want := make(flowTotals), make(flowTotals)
	if err := before.addLog(s.m, -1); err != nil {
		t.Fatal(err)
	}
	s.converge(func(*ruleClient, probe, outcome) bool { return false })
	for _, c := range s.clients {
		for _, p := range s.probesOf(c) {
			if slices.Contains(c.addrs, p.Host) && !c.tcpOnly {
				continue // it stays in the sandbox
			}
			verdict, bytes := types.VerdictDenied, 0
			if p.Allowed {
				verdict, bytes = types.VerdictOK, 2*len(probeText(p.target, 1))
			}
			want.add(c.flowName(), s.targets[p.target], p.Port, p.Proto, verdict, 1, bytes)
		}
	}
	eventually.Within(dialPatience).NoError(s.m.t, "the log has what the clients have counted", func() error {
		got := maps.Clone(before)
		if err := got.addLog(s.m, 1); err != nil {
			return err
		}
		return got.compare(want)
	})
}

// compare is exact for TCP. A client repeats a datagram whose echo is late, and may get the port of an earlier flow.
func (s flowTotals) compare(want flowTotals) error {
	var wrong []string
	for key := range maps.Keys(mergedKeys(s, want)) {
		got, want := s[key], want[key]
		if got != want && (strings.Contains(key, "/tcp") || got[0] > want[0] || got[0] < want[0]-2 || got[1] < want[1]) {
			wrong = append(wrong, fmt.Sprintf("%s: %v, want %v", key, got, want))
		}
	}
	if len(wrong) > 0 {
		return fmt.Errorf("%s", sortLines(strings.Join(wrong, "\n")))
	}
	return nil
}

func mergedKeys(a, b flowTotals) flowTotals {
	all := maps.Clone(a)
	maps.Copy(all, b)
	return all
}
