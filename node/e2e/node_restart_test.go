package e2e

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestCrash kills nodes like a power cut. The processes in their sandboxes keep
// running, with their addresses and connections.
func TestCrash(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	nodes := threeTolerantNodes(t, hosts, addrs)
	m, w2, w3 := nodes[0], nodes[1], nodes[2]
	m.must("network", "create", "-d", "overlay", "--attachable", "net")
	a1 := m.startAgent("--network", "net", "--name", "a1")
	a2 := w2.startAgent("--network", "net", "--name", "a2")
	a3 := w3.startAgent("--network", "net", "--name", "a3")
	addr1, addr2 := a1.addr(), a2.addr()
	a2.open(a3.addr())
	a3.open(addr1)
	a2.mustAsk(nil, "exchange")
	a3.mustAsk(nil, "exchange")

	run := subtests(t, m, w2, w3)
	run("worker", func(t *testing.T) {
		// The other nodes lose nothing in the meantime.
		others := a3.background("udp", addr1, "3000", "200")
		w2.kill()
		w2.up()
		a2.mustAsk(nil, "exchange")
		others(t, 3000)
		if got := a2.addr(); got != addr2 {
			t.Errorf("address was %s and is %s", addr2, got)
		}
	})
	run("manager away", func(t *testing.T) {
		m.kill()
		a2.mustAsk(nil, "exchange")
		w2.kill()
		w2.up()
		a2.mustAsk(nil, "exchange")
		// To the others' gossip the restarted node is a new one, which takes some time.
		w2.waitLog("gossip joined")
		w3.knowsPeer(w2)
		others := a3.background("udp", addr2, "3000", "200")
		m.up()
		others(t, 3000)
		m.kill()
		if r := w2.run("run", "--network", "net", "--", "true"); r.code != 125 || !strings.Contains(r.stderr, "manager") {
			t.Errorf("run without a manager: exit %d, %q", r.code, r.stderr)
		}
	})
	run("manager", func(t *testing.T) {
		m.up()
		a3.mustAsk(nil, "exchange") // with a1 on the manager
		if got := a1.addr(); got != addr1 {
			t.Errorf("address was %s and is %s", addr1, got)
		}
		eventually.NoError(m.t, "all nodes are ready again", func() error {
			out := m.must("node", "ls", "--format", "{{.Hostname}} {{.Status}}")
			if sortLines(out) != "n1 Ready\nn2 Ready\nn3 Ready" {
				return errors.New(out)
			}
			return nil
		})
		a4 := w3.startAgent("--network", "net", "--name", "a4")
		a4.mustAsk(nil, "send", addr2, "1000000")
		a2.mustAsk(nil, "exchange")
	})
	run("addresses go back", func(t *testing.T) {
		a2.stdin.Close()
		a2.process.Kill() // the command is killed, like by closing its terminal
		w3.waitAddressFree("net", addr2)
	})
	for _, n := range nodes {
		if line := regexp.MustCompile(".*claim the same address.*").FindString(n.said()); line != "" {
			t.Errorf("%s saw a restarted node's load balancer twice: %s", n.name, line)
		}
	}
}

// knowsPeer waits until the node knows a restarted node only by its new gossip name.
// When the old name expires, the restarted node's endpoints disappear for a moment.
func (n *node) knowsPeer(other *node) {
	n.t.Helper()
	eventually.NoError(n.t, n.name+" knows "+other.name, func() error {
		started := regexp.MustCompile(`gossip started" name=(\S+)`).FindAllStringSubmatch(other.said(), -1)
		if len(started) == 0 {
			return errors.New("it has not started gossip")
		}
		peers, name := n.status().Peers, started[len(started)-1][1]
		if !slices.ContainsFunc(peers, func(p types.PeerState) bool { return p.IP.String() == other.addr && p.Name == name }) {
			return fmt.Errorf("no %s in %+v", name, peers)
		}
		return nil
	})
}

// TestNodeGone restarts a node after the processes in its sandboxes have ended. Their
// addresses are released.
func TestNodeGone(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	m := singleNode(t)
	m.must("network", "create", "-d", "overlay", "--attachable", "net")
	a := m.startAgent("--network", "net", "--name", "a")
	addr := a.addr()
	m.kill()
	a.process.Kill()
	m.up()
	m.waitAddressFree("net", addr)
}

func TestDownEndsSandboxes(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	m := singleNode(t)
	m.must("network", "create", "-d", "overlay", "--attachable", "net")
	a := m.startAgent("--network", "net", "--name", "a")
	m.down()
	<-a.process.Done()
	m.up()
	if out := m.must("network", "ls", "--filter", "driver=overlay", "--format", "{{.Name}}"); sortLines(out) != "ingress\nnet" {
		t.Errorf("networks after a restart:\n%s", out)
	}
}
