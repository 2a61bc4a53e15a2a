package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// idleTime is how long a connection stays idle. With `make soak` it is twenty minutes,
// which is longer than the timeout of IPVS.
func idleTime() time.Duration {
	if tier.Soaking() {
		return 20 * time.Minute
	}
	return 3 * time.Second
}

// TestIdleConnection leaves connections through a VIP and through a published port
// idle, and then uses them again.
func TestIdleConnection(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	m, w := managerAndWorker(t)
	m.must("network", "create", "-d", "overlay", "--attachable", "net")
	m.serve("echo", "--network", "net", "--replicas", "2", "-p", "7101:7001", "-p", "7100:7000/udp",
		"--env", agentEnv+"=1", "host", testProgram(t), "serve")
	inside := w.startAgent("--network", "net")
	outside := startHostAgent(m)
	for a, addr := range map[*sandbox]string{inside: "echo:7001", outside: w.addr + ":7101"} {
		a.open(addr)
		a.mustAsk(nil, "exchange")
	}
	for from, to := range map[*sandbox]string{inside: "echo:7000", outside: w.addr + ":7100"} {
		var back int
		from.mustAsk(&back, "udp", to, "100", "1000")
		if back != 100 {
			t.Errorf("%d of 100 datagrams to %s came back", back, to)
		}
	}
	time.Sleep(idleTime())
	inside.mustAsk(nil, "exchange")
	outside.mustAsk(nil, "exchange")
}

// TestKilledTask measures how long it takes until a dead task's address is no longer
// returned by DNS, and until five tasks run.
func TestKilledTask(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	nodes := threeNodes(t, hosts, addrs)
	m := nodes[0]
	m.must("network", "create", "-d", "overlay", "--attachable", "net")
	client := nodes[1].startAgent("--network", "net")
	begin := time.Now()
	m.must("service", "create", "-d", "--name", "web", "--replicas", "5", "--network", "net", "--restart-condition", "none", "ovnd/whoami")
	names := func(want int) func() error {
		return func() error {
			var got []string
			if err := client.ask(&got, "lookup", "tasks.web"); err != nil || len(got) != want {
				return fmt.Errorf("%v, %w", got, err)
			}
			return nil
		}
	}
	eventually.NoError(m.t, "five tasks have names", names(5))
	t.Logf("from service create to five names on another node: %v", time.Since(begin).Round(10*time.Millisecond))
	task := strings.Fields(m.must("ps", "--format", "{{.Names}}"))[0]
	begin = time.Now()
	m.must("kill", task)
	eventually.NoError(m.t, "four tasks have names", names(4))
	t.Logf("from kill to four names on another node: %v", time.Since(begin).Round(10*time.Millisecond))
}

// TestManyServices creates fifty services with three tasks each, and prints how many
// resources they use.
func TestManyServices(t *testing.T) {
	tier.Soak(t)
	hosts, addrs := oneMachine(t)
	nodes := threeNodes(t, hosts, addrs)
	m := nodes[0]
	m.must("network", "create", "-d", "overlay", "--attachable", "--subnet", "10.10.0.0/16", "net")
	begin := time.Now()
	for i := range 50 {
		m.must("service", "create", "-d", "-q", "--name", fmt.Sprintf("s%d", i), "--replicas", "3", "--network", "net", "host", "sleep", "10000")
	}
	eventually.Within(10*time.Minute).NoError(m.t, "all tasks run", func() error {
		out := m.must("service", "ls", "--format", "{{.Replicas}}")
		if strings.Count(out, "3/3") != 50 {
			return fmt.Errorf("%s", strings.ReplaceAll(out, "\n", " "))
		}
		return nil
	})
	t.Logf("150 tasks after %v", time.Since(begin).Round(100*time.Millisecond))
	client := m.startAgent("--network", "net")
	begin = time.Now()
	eventually.Within(10*time.Minute).NoError(m.t, "the last service resolves", func() error { return client.ask(nil, "lookup", "s49") })
	t.Logf("the last of them resolves after %v", time.Since(begin).Round(100*time.Millisecond))
	for _, n := range nodes {
		t.Logf("%s: %d MB resident", n.name, n.residentMB())
	}
}
