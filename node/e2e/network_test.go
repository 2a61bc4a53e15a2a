package e2e

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// inspected contains the fields of `network inspect` that the tests need.
type inspected struct {
	Name, ID, Driver, Scope string
	IPAM                    struct {
		Config []struct{ Subnet, Gateway string }
	}
	Options    map[string]string
	Containers map[string]struct{ Name, EndpointID, MacAddress, IPv4Address string }
	Peers      []struct{ Name, IP string }
}

func inspect(t *testing.T, out string) inspected {
	t.Helper()
	var list []inspected
	if err := json.Unmarshal([]byte(out), &list); err != nil || len(list) != 1 {
		t.Fatalf("%v: %s", err, out)
	}
	return list[0]
}

const vniOption = "com.docker.network.driver.overlay.vxlanid_list"

// TestFirstCommand tests the first command of the reference and the defaults of its
// options, with ovnd and with the stock docker CLI.
func TestFirstCommand(t *testing.T) {
	t.Parallel()
	hosts, addrs := oneMachine(t)
	clis := map[string]func(n *node, args ...string) result{"ovnd": (*node).run, "docker": dockerCLI}
	for name, cli := range clis {
		t.Run(name, func(t *testing.T) {
			if name == "docker" {
				lab.Program(t, name)
			}
			n := newNode(t, hosts[0], "n1", addrs[0]).up()
			testFirstCommand(t, name, func(args ...string) result { return cli(n, args...) })
			n.down()
		})
	}
}

func testFirstCommand(t *testing.T, name string, do func(args ...string) result) {
	r := do("network", "create", "--driver", "overlay", "--subnet", "10.10.19.0/16", "ngx_net")
	id := strings.TrimSpace(r.stdout)
	if r.code != 0 || len(id) != 25 || strings.ContainsAny(id, " \n") {
		t.Fatalf("exit %d, stdout %q, stderr %q", r.code, r.stdout, r.stderr)
	}
	if name == "ovnd" && !strings.Contains(r.stderr, "10.10.0.0/16") {
		t.Errorf("no warning about the host bits on stderr: %q", r.stderr)
	}
	got := inspect(t, do("network", "inspect", "ngx_net").stdout)
	if c := got.IPAM.Config; got.ID != id || len(c) != 1 || c[0].Subnet != "10.10.0.0/16" || c[0].Gateway != "10.10.0.1" {
		t.Errorf("inspect: %+v", got)
	}
	if r := do("network", "create", "-d", "overlay", "second"); r.code != 0 {
		t.Fatalf("exit %d: %s", r.code, r.stderr)
	}
	for _, want := range []struct{ name, subnet, vni string }{
		{"ingress", "10.0.0.0/24", "4096"},
		{"ngx_net", "10.10.0.0/16", "4097"},
		{"second", "10.0.1.0/24", "4098"},
	} {
		got := inspect(t, do("network", "inspect", want.name).stdout)
		if got.IPAM.Config[0].Subnet != want.subnet || got.Options[vniOption] != want.vni || got.Driver != "overlay" || got.Scope != "swarm" {
			t.Errorf("%s: %+v, want subnet %s and VXLAN id %s", want.name, got, want.subnet, want.vni)
		}
	}
	if r := do("network", "rm", "ngx_net", "second"); r.code != 0 || r.stdout != "ngx_net\nsecond\n" {
		t.Errorf("rm: exit %d, %q, %q", r.code, r.stdout, r.stderr)
	}
	// The subnet and the VXLAN ID of a removed network are free again.
	if r := do("network", "create", "-d", "overlay", "third"); r.code != 0 {
		t.Fatalf("exit %d: %s", r.code, r.stderr)
	}
	if got := inspect(t, do("network", "inspect", "third").stdout); got.IPAM.Config[0].Subnet != "10.0.1.0/24" {
		t.Errorf("third: %+v", got)
	}
}

// TestIsolation creates two networks on the same nodes, one of which is missing on one
// node.
func TestIsolation(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	nodes := threeNodes(t, hosts, addrs)
	m := nodes[0]
	m.must("network", "create", "-d", "overlay", "--attachable", "--subnet", "10.10.0.0/16", "red")
	m.must("network", "create", "-d", "overlay", "--attachable", "--subnet", "10.20.0.0/16", "blue")
	red1 := m.startAgent("--network", "red", "--name", "red1")
	blue1 := m.startAgent("--network", "blue", "--name", "blue1")
	red2 := nodes[1].startAgent("--network", "red", "--name", "red2")
	both := nodes[1].startAgent("--network", "red", "--network", "blue", "--name", "both")

	for _, pair := range [][2]*sandbox{{red1, red2}, {both, red1}, {both, blue1}} {
		from, to := pair[0], pair[1].addr()
		from.open(to)
		from.mustAsk(nil, "send", to, "100000")
	}
	if err := red1.ask(nil, "ping", blue1.addr(), "84", silence); err == nil {
		t.Error("a ping crossed from one network to the other")
	}

	got := inspect(t, m.must("network", "inspect", "red"))
	if len(got.Peers) != 2 {
		t.Errorf("red has peers %+v, want the two nodes with endpoints", got.Peers)
	}
	found := false
	for _, c := range got.Containers {
		if c.Name == "red1" {
			found = true
			addr, _, _ := strings.Cut(c.IPv4Address, "/")
			if addr != red1.addr() || !strings.HasPrefix(c.MacAddress, "02:42:0a:0a:00:") || len(c.EndpointID) != 64 {
				t.Errorf("red1 is %+v", c)
			}
		}
	}
	if !found {
		t.Errorf("red1 is missing in %+v", got.Containers)
	}
	if out := nodes[2].must("network", "ls", "--format", "{{.Name}}"); strings.Contains(out, "red") {
		t.Errorf("a worker without an endpoint has the network:\n%s", out)
	}
	if out := nodes[1].must("network", "ls", "--format", "{{.Name}}"); !strings.Contains(out, "red") || !strings.Contains(out, "blue") {
		t.Errorf("a worker with endpoints lacks its networks:\n%s", out)
	}
	// Any node on the network shows the endpoints of all nodes. A name may arrive after
	// its endpoint.
	eventually.NoError(nodes[1].t, "inspect --verbose has all endpoints", func() error {
		verbose := nodes[1].must("network", "inspect", "--verbose", "red")
		for _, name := range []string{"red1", "red2", "both"} {
			if !strings.Contains(verbose, name) {
				return fmt.Errorf("no %s:\n%s", name, verbose)
			}
		}
		return nil
	})
}
