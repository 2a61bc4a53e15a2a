package e2e

import (
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestServicesOnTwoNetworks: names and VIPs depend on the network. There are two
// services on one network each, and one on both.
func TestServicesOnTwoNetworks(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	m, w := managerAndWorker(t)
	m.must("network", "create", "-d", "overlay", "--attachable", "--subnet", "10.10.0.0/24", "red")
	m.must("network", "create", "-d", "overlay", "--attachable", "--subnet", "10.20.0.0/24", "blue")
	whoami(m, "on-red", 1, "--network", "red")
	whoami(m, "on-blue", 1, "--network", "name=blue,alias=azure")
	whoami(m, "on-both", 2, "--network", "red", "--network", "blue")
	red := w.startAgent("--network", "red")
	blue := w.startAgent("--network", "blue")
	for _, tc := range []struct {
		from   *sandbox
		name   string
		prefix string // the only address; empty: there is none
	}{
		{red, "on-red", "10.10.0."},
		{red, "on-both", "10.10.0."},
		{red, "on-both.red", "10.10.0."},
		{red, "on-blue", ""},
		{red, "azure", ""},
		{red, "on-both.blue", ""},
		{blue, "on-blue", "10.20.0."},
		{blue, "azure", "10.20.0."},
		{blue, "ON-Both", "10.20.0."},
		{blue, "on-red", ""},
	} {
		eventually.NoError(tc.from.node.t, tc.name, func() error {
			var got []string
			err := tc.from.ask(&got, "lookup", tc.name)
			switch {
			case tc.prefix == "" && err == nil:
				t.Fatalf("%s resolves to %v on the other network", tc.name, got)
			case tc.prefix != "" && (err != nil || len(got) != 1 || !strings.HasPrefix(got[0], tc.prefix)):
				return fmt.Errorf("%v, %w", got, err)
			}
			return nil
		})
	}
	blue.waitFetch("http://on-both/", 2)
	var both fetched
	blue.mustAsk(&both, "fetch", "http://on-both/", "10", "2")
	if both.Failed > 0 || len(both.Who) != 2 {
		t.Errorf("on-both from blue: %+v", both)
	}
	vip := red.waitNames("on-red", 1)
	if err := blue.ask(nil, "dial", net.JoinHostPort(vip[0], "80"), silence); err == nil {
		t.Error("blue reaches a VIP of red")
	}
}

// TestWayOut is the gateway bridge: sandboxes reach the machine's network by it,
// those of internal networks do not, nobody reaches the host's loopback.
func TestWayOut(t *testing.T) {
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "n1", addrs[0]).up()
	m.must("network", "create", "-d", "overlay", "--attachable", "open")
	m.must("network", "create", "-d", "overlay", "--attachable", "--internal", "closed")
	outside := newNode(t, hosts[1], "outside", addrs[1])
	startHostAgent(outside)
	startHostAgent(m)
	open := m.startAgent("--network", "open")
	closed := m.startAgent("--network", "closed")
	var links []link
	open.mustAsk(&links, "interfaces")
	if len(links) != 3 || links[2].MTU != 1500 || !strings.HasPrefix(links[2].Addrs[0], "172.") || !strings.HasSuffix(links[2].Addrs[0], "/16") {
		t.Errorf("interfaces are %+v, want lo, eth0 and the gateway bridge", links)
	}
	open.mustAsk(nil, "dial", addrs[1]+":7001")
	open.mustAsk(nil, "send", addrs[1], "10000000")
	var back int
	open.mustAsk(&back, "udp", addrs[1], "50", "1000")
	if back != 50 {
		t.Errorf("%d of 50 datagrams came back", back)
	}
	if err := open.ask(nil, "dial", addrs[1]+":7999"); err == nil || !strings.Contains(err.Error(), "refused") {
		t.Errorf("a closed port: %v, want refused", err)
	}
	gateway, _, _ := strings.Cut(links[len(links)-1].Addrs[0], "/")
	gateway = gateway[:strings.LastIndex(gateway, ".")] + ".1"
	open.mustAsk(nil, "dial", gateway+":7001") // this server listens on all addresses
	var private net.Listener
	if err := m.host.Do(func() (err error) { private, err = net.Listen("tcp", "127.0.0.1:7998"); return err }); err != nil {
		t.Fatal(err)
	}
	defer private.Close()
	if err := open.ask(nil, "dial", gateway+":7998", silence); err == nil || !strings.Contains(err.Error(), "refused") {
		t.Errorf("a server on the host's loopback, at the gateway: %v, want refused", err)
	}
	if err := closed.ask(nil, "dial", addrs[1]+":7001", silence); err == nil {
		t.Error("an internal network reaches the world")
	}
	if err := closed.ask(nil, "lookup", "example.com"); err == nil {
		t.Error("an internal network asks the world for names")
	}
}

// TestServiceLife tests a service's tasks apart from traffic: logs, health, updates, a
// missing program, and ports in host mode.
func TestServiceLife(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	m := singleNode(t)
	m.must("network", "create", "-d", "overlay", "--attachable", "net")
	m.runSubtests(
		subtest{"logs", testServiceLogs},
		subtest{"missing program", testServiceWithoutProgram},
		subtest{"health", testServiceHealth},
		subtest{"update and rollback", testServiceRollback},
		subtest{"host port", testServiceHostPort},
		subtest{"global", testGlobalService},
	)
}

func testServiceLogs(_ *testing.T, m *node) {
	m.serve("talk", "--env", "SLOT={{.Task.Slot}}", "host", "sh", "-c", "echo slot $SLOT; echo trouble >&2; exec sleep 1000")
	eventually.NoError(m.t, "the service's logs", func() error {
		r := m.run("service", "logs", "talk")
		if !strings.Contains(r.stdout, "| slot 1") || !strings.Contains(r.stderr, "| trouble") {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	m.must("service", "rm", "talk")
}

func testServiceWithoutProgram(t *testing.T, m *node) {
	// The only node refuses it at once, instead of rejecting its tasks for ever.
	if r := m.run("service", "create", "-d", "--name", "lost", "no-such-program"); r.code == 0 || !strings.Contains(r.stderr, `no program "no-such-program"`) {
		t.Errorf("%+v", r)
	}
}

func testServiceHealth(t *testing.T, m *node) {
	client := m.startAgent("--network", "net")
	ready := t.TempDir() + "/ready"
	m.must("service", "create", "-d", "--name", "sick", "--network", "net",
		"--health-cmd", "test -e "+ready, "--health-interval", "100ms", "--health-retries", "1000", "ovnd/whoami")
	m.waitMentions("Starting", "service", "ps", "sick")
	if err := client.ask(nil, "lookup", "sick"); err == nil {
		t.Error("a service without a healthy task resolves")
	}
	writeFile(t, ready)
	eventually.NoError(m.t, "the service resolves", func() error { return client.ask(nil, "lookup", "sick") })
	m.must("service", "rm", "sick")
}

func testServiceRollback(t *testing.T, m *node) {
	m.serve("up", "--network", "net", "--replicas", "2", "--env", "V=1", "--rollback-monitor", brief, "ovnd/whoami")
	m.must("service", "update", "-q", "--env-add", "V=2", "--update-order", "start-first", "up")
	if out := m.must("service", "inspect", "--format", "{{.Spec.TaskTemplate.ContainerSpec.Env}}", "up"); out != "[V=2]" {
		t.Errorf("environment after the update: %s", out)
	}
	m.must("service", "rollback", "-q", "up")
	if out := m.must("service", "inspect", "--format", "{{.Spec.TaskTemplate.ContainerSpec.Env}}", "up"); out != "[V=1]" {
		t.Errorf("environment after the rollback: %s", out)
	}
	m.must("service", "rm", "up")
}

func testServiceHostPort(t *testing.T, m *node) {
	m.serve("near", "--publish", "mode=host,published=8090,target=80", "ovnd/whoami")
	outside := startHostAgent(m)
	outside.waitFetch("http://"+m.addr+":8090/", 1)
	var got fetched
	outside.mustAsk(&got, "fetch", "http://"+m.addr+":8090/", "3", "1")
	if got.Failed > 0 || len(got.Who) != 1 {
		t.Errorf("%+v", got)
	}
	m.must("service", "rm", "near")
}

func testGlobalService(t *testing.T, m *node) {
	m.serve("everywhere", "--mode", "global", "ovnd/whoami")
	if out := m.must("service", "ls", "--format", "{{.Mode}} {{.Replicas}}"); out != "global 1/1" {
		t.Errorf("service ls: %s", out)
	}
	m.must("service", "rm", "everywhere")
}
