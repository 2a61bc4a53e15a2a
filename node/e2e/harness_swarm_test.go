package e2e

import (
	"fmt"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
)

// singleNode starts a node that is alone in its swarm.
func singleNode(t *testing.T) *node {
	t.Helper()
	hosts, addrs := oneMachine(t)
	return newNode(t, hosts[0], "n1", addrs[0]).up()
}

// managerAndWorker starts two nodes on one machine.
func managerAndWorker(t *testing.T) (m, w *node) {
	t.Helper()
	hosts, addrs := oneMachine(t)
	m = newNode(t, hosts[0], "n1", addrs[0]).up()
	return m, newNode(t, hosts[1], "n2", addrs[1]).up(m.joinArgs()...)
}

// joinArgs returns the arguments of `up` that make a node a worker of this manager.
func (n *node) joinArgs(more ...string) []string {
	n.t.Helper()
	return append(more, "--join", n.token("worker"), hostPort(n.addr, 2377))
}

// threeNodes starts a manager and two workers on the given hosts and addresses.
func threeNodes(t *testing.T, hosts [3]*lab.Host, addrs [3]string) [3]*node {
	t.Helper()
	return withTwoWorkers(newNode(t, hosts[0], "n1", addrs[0]).up(), hosts, addrs)
}

// threeTolerantNodes is threeNodes for tests that restart nodes; see tolerateAbsence.
func threeTolerantNodes(t *testing.T, hosts [3]*lab.Host, addrs [3]string) [3]*node {
	t.Helper()
	return withTwoWorkers(newNode(t, hosts[0], "n1", addrs[0]).up().tolerateAbsence(), hosts, addrs)
}

func withTwoWorkers(m *node, hosts [3]*lab.Host, addrs [3]string) [3]*node {
	m.t.Helper()
	join := m.joinArgs()
	return [3]*node{m, newNode(m.t, hosts[1], "n2", addrs[1]).up(join...), newNode(m.t, hosts[2], "n3", addrs[2]).up(join...)}
}

func hostPort(addr string, port int) string {
	if strings.Contains(addr, ":") {
		addr = "[" + addr + "]"
	}
	return fmt.Sprintf("%s:%d", addr, port)
}

// oneMachine returns three loopback addresses of one host.
func oneMachine(t *testing.T) ([3]*lab.Host, [3]string) {
	h := lab.New(t).Host("machine")
	return [3]*lab.Host{h, h, h}, [3]string{"127.0.0.2", "127.0.0.3", "127.0.0.4"}
}

// privateLAN is a format for threeMachines. Between its addresses plain networks are not sealed.
const privateLAN = "192.168.50.%d"

// threeMachines returns three hosts on one Ethernet. format creates addresses from the
// numbers 11, 12 and 13.
func threeMachines(t *testing.T, format string, bits int) ([3]*lab.Host, [3]string) {
	l := lab.New(t)
	lan := l.Host("lan")
	var hosts [3]*lab.Host
	var addrs [3]string
	var ports []string
	for i := range hosts {
		hosts[i] = l.Host(fmt.Sprintf("m%d", i+1))
		addrs[i] = fmt.Sprintf(format, 11+i)
		port := fmt.Sprintf("port%d", i+1)
		l.Veth(1500,
			lab.End{Host: hosts[i], Name: "ens3", Addrs: []string{fmt.Sprintf("%s/%d", addrs[i], bits)}},
			lab.End{Host: lan, Name: port})
		ports = append(ports, port)
	}
	lan.Bridge("br0", ports...)
	return hosts, addrs
}

// subtests returns a function like t.Run for subjects that share nodes, one after the other.
// While a subtest runs, the nodes and their sandboxes report errors to it.
func subtests(t *testing.T, nodes ...*node) func(name string, test func(*testing.T)) {
	return func(name string, test func(*testing.T)) {
		defer reportTo(t, nodes)
		t.Run(name, func(t *testing.T) {
			reportTo(t, nodes)
			test(t)
		})
	}
}

func reportTo(t *testing.T, nodes []*node) {
	for _, n := range nodes {
		n.t = t
	}
}

// A subtest is one subject of a test with a single node.
type subtest struct {
	name string
	run  func(*testing.T, *node)
}

// runSubtests runs subtests one after the other.
func (n *node) runSubtests(tests ...subtest) {
	run := subtests(n.t, n)
	for _, test := range tests {
		run(test.name, func(t *testing.T) { test.run(t, n) })
	}
}
