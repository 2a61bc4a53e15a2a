package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// removeIngress removes the routing mesh, for which the command needs a confirmation.
func (n *node) removeIngress(name string) {
	n.t.Helper()
	if r := n.runWith(strings.NewReader("y\n"), "network", "rm", name); r.code != 0 {
		n.t.Fatalf("%+v", r)
	}
}

// waitNetworks waits until a node has joined exactly these networks.
func (n *node) waitNetworks(want ...string) {
	n.t.Helper()
	eventually.NoError(n.t, fmt.Sprintf("%s is on the networks %q", n.name, want), func() error {
		var got []string
		for _, net := range n.status().Networks {
			got = append(got, net.Name)
		}
		slices.Sort(got)
		if !slices.Equal(got, want) {
			return fmt.Errorf("it is on %q", got)
		}
		return nil
	})
}

// TestNewIngress replaces the routing mesh twice. Each node serves published ports on
// the new one, and leaves the old one.
func TestNewIngress(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	nodes := threeNodes(t, hosts, addrs)
	m := nodes[0]
	outside := startHostAgent(m)
	wire := tap(t, "lo", hosts[0])
	old := "ingress"
	for _, tc := range []struct {
		name    string
		options []string
	}{{"mesh", nil}, {"sealed", []string{"--opt", "encrypted"}}} {
		m.removeIngress(old)
		m.must(append(append([]string{"network", "create", "-d", "overlay", "--ingress"}, tc.options...), tc.name)...)
		old = tc.name
		wire.watch("VXLAN of "+tc.name, vxlanHeader(m.vni(tc.name)))
		whoami(m, "web", 1, "-p", "8080:80")
		for _, n := range nodes {
			n.waitNetworks(tc.name)
			outside.waitFetch("http://"+n.addr+":8080/", 1)
		}
		wire.expectUnseen("VXLAN of " + tc.name)
		m.must("service", "rm", "web")
	}
}

// TestRemovedWithoutIngress removes a node from a swarm without an ingress network. A
// worker that has a session with it, on a network without managers, learns of the
// removal.
func TestRemovedWithoutIngress(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	nodes := threeNodes(t, hosts, addrs)
	m, stays, removed := nodes[0], nodes[1], nodes[2]
	m.removeIngress("ingress")
	m.must("network", "create", "-d", "overlay", "--attachable", "--opt", "encrypted", "sealed")
	stays.startAgent("--network", "sealed")
	removed.startAgent("--network", "sealed")
	stays.waitSession(removed, "auto")
	id := removed.status().NodeID
	removed.cutOffFrom(m)
	m.must("node", "rm", "--force", id)
	eventually.Within(removalLimit()).NoError(stays.t, "the session is closed", func() error { return closed(stays, removed, id) })
}
