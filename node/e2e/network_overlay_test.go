package e2e

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// transferSize returns how many bytes the transfer tests send in each direction.
func transferSize() string {
	if tier.Soaking() {
		return strconv.Itoa(1 << 30)
	}
	return strconv.Itoa(32 << 20)
}

func TestOverlayOnOneMachine(t *testing.T) {
	t.Parallel()
	hosts, addrs := oneMachine(t)
	testOverlays(t, threeNodes(t, hosts, addrs), 1450, 1424)
}

func TestOverlayOverIPv4(t *testing.T) {
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	testOverlays(t, threeNodes(t, hosts, addrs), 1450, 1424)
}

func TestOverlayOverIPv6(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "2001:db8::%d", 64)
	testOverlays(t, threeNodes(t, hosts, addrs), 1430, 1404)
}

// testOverlays tests a plain and an encrypted network on the same nodes.
func testOverlays(t *testing.T, nodes [3]*node, plainMTU, encryptedMTU int) {
	testOverlay(t, nodes, plainMTU)
	testOverlay(t, nodes, encryptedMTU, "--opt", "encrypted")
}

// testOverlay creates a network with options, runs a process on each node, and sends
// traffic between them.
func testOverlay(t *testing.T, nodes [3]*node, mtu int, options ...string) {
	m := nodes[0]
	eventually.NoError(m.t, "three nodes are ready", func() error {
		out := m.must("node", "ls", "--format", "{{.Hostname}} {{.Status}} {{.ManagerStatus}}")
		if want := "n1 Ready Leader\nn2 Ready \nn3 Ready "; sortLines(out) != sortLines(want) {
			return fmt.Errorf("node ls:\n%s", out)
		}
		return nil
	})
	create := append([]string{"network", "create", "--driver", "overlay", "--attachable", "--subnet", "10.10.19.0/16"}, options...)
	m.must(append(create, "ngx_net")...)
	var agents []*sandbox
	for i, n := range nodes {
		agents = append(agents, n.startAgent("--network", "ngx_net", "--name", "agent"+strconv.Itoa(i+1)))
	}
	checkInterfaces(t, agents[1], mtu)
	for i, from := range agents {
		to := agents[(i+1)%3].addr()
		eventually.NoError(from.node.t, "ping of the full MTU", func() error { return from.ask(nil, "ping", to, strconv.Itoa(mtu)) })
		if err := from.ask(nil, "ping", to, strconv.Itoa(mtu+1)); err == nil || !strings.Contains(err.Error(), "message too long") {
			t.Errorf("ping of %d bytes with DF: %v, want message too long", mtu+1, err)
		}
		from.mustAsk(nil, "send", to, transferSize())
		var back int
		from.mustAsk(&back, "udp", to, "200", "1200")
		if back != 200 {
			t.Errorf("%d of 200 datagrams came back", back)
		}
	}
	checkStatus(t, nodes[1])
	for _, a := range agents {
		a.stdin.Close()
		<-a.process.Done()
	}
	m.waitSucceeds("network", "rm", "ngx_net")
}

func sortLines(s string) string {
	lines := strings.Split(strings.TrimSpace(s), "\n")
	for i := range lines {
		lines[i] = strings.TrimSpace(lines[i])
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}

func checkInterfaces(t *testing.T, a *sandbox, mtu int) {
	t.Helper()
	var links []link
	a.mustAsk(&links, "interfaces")
	if len(links) != 3 || links[0].Name != "lo" || links[1].Name != "eth0" || links[2].Name != "eth1" {
		t.Fatalf("interfaces are %+v, want lo, eth0 and the gateway bridge", links)
	}
	if links[2].MTU != 1500 || !strings.HasPrefix(links[2].Addrs[0], "172.") {
		t.Errorf("eth1 is %+v, want the gateway bridge", links[2])
	}
	if links[1].MTU != mtu || len(links[1].Addrs) == 0 || !strings.HasPrefix(links[1].Addrs[0], "10.10.0.") || !strings.HasSuffix(links[1].Addrs[0], "/16") {
		t.Errorf("eth0 is %+v, want 10.10.0.x/16 and MTU %d", links[1], mtu)
	}
	var status []byte
	a.mustAsk(&status, "status")
	for _, set := range []string{"CapEff", "CapPrm", "CapBnd", "CapAmb", "CapInh"} {
		if !strings.Contains(string(status), set+":\t0000000000000000") {
			t.Errorf("the command has capabilities:\n%s", status)
		}
	}
}

// checkStatus checks that each packet was delivered or was dropped for a reason.
func checkStatus(t *testing.T, n *node) {
	t.Helper()
	eventually.NoError(n.t, "the ledger closes", func() error {
		if l := n.status().Ledger; l.Sent == 0 || l.Sent != l.Delivered+l.Dropped {
			return fmt.Errorf("%+v", l)
		}
		return nil
	})
}
