package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/procfs"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A loadClient is an agent with the URL to which it sends a steady load.
type loadClient struct {
	from *sandbox
	url  string
}

// withoutFailures runs change while the clients send requests. None may fail.
func withoutFailures(t *testing.T, what string, clients []loadClient, change func()) {
	t.Helper()
	for _, c := range clients {
		c.from.mustAsk(nil, "steady", c.url)
	}
	change()
	sent, slow := 0, 0
	for _, c := range clients {
		var r steadyResult
		c.from.mustAsk(&r, "steadied")
		sent, slow = sent+r.Sent, slow+len(r.Slow)
		if r.Failed > 0 || r.Sent == 0 {
			t.Errorf("%s: %s: %d of %d requests failed, the first %s", what, c.url, r.Failed, r.Sent, r.Error)
		}
	}
	t.Logf("%s: %d requests, %d slower than %v", what, sent, slow, steadyLimit)
}

// TestScaleTwoServices scales two services up and down at once, one of them on an
// encrypted network, beside 320 requests a second. That keeps two CPUs busy.
//
// The nodes run in the background, each in its own session. The kernel divides the CPUs
// among sessions (autogroups, sched(7)), and each task has one: in the test's session all nodes
// together would get the share of a single task.
func TestScaleTwoServices(t *testing.T) {
	tier.CI(t)
	soak(t)
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "n1", addrs[0]).upInBackground(ovndPath)
	nodes := append(make([]*node, 0, len(hosts)), m)
	for i, name := range []string{"n2", "n3"} {
		nodes = append(nodes, newNode(t, hosts[i+1], name, addrs[i+1]).upInBackground(ovndPath, "--join", m.token("worker"), hostPort(m.addr, 2377)))
	}
	m.must("network", "create", "-d", "overlay", "--attachable", "plain")
	m.must("network", "create", "-d", "overlay", "--attachable", "--opt", "encrypted", "sealed")
	var clients []loadClient
	for i, network := range []string{"plain", "sealed"} {
		port := fmt.Sprint(8080 + i)
		m.serve(network, "--network", network, "--replicas", "6", "-p", port+":80", "ovnd/whoami")
		for _, n := range nodes {
			clients = append(clients, loadClient{n.startAgent("--network", network), "http://" + network + "/"})
		}
		clients = append(clients, loadClient{startHostAgent(nodes[i]), "http://" + nodes[i].addr + ":" + port + "/"})
	}
	for _, replicas := range []string{"12", "6", "12", "6"} {
		withoutFailures(t, "scaled to "+replicas, clients, func() {
			m.must("service", "scale", "plain="+replicas, "sealed="+replicas)
		})
	}
}

// TestUpdateOverLongLink updates a service start-first, while its clients are a round trip of
// 150 ms away.
func TestUpdateOverLongLink(t *testing.T) {
	tier.CI(t)
	soak(t)
	l := lab.New(t)
	near, far := l.Host("near"), l.Host("far")
	l.ImpairedVeth(1500,
		lab.End{Host: near, Name: "ens3", Addrs: []string{"192.0.2.11/24"}},
		lab.End{Host: far, Name: "ens3", Addrs: []string{"192.0.2.12/24"}},
		lab.Impairment{Delay: 75 * time.Millisecond})
	m := newNode(t, near, "n1", "192.0.2.11").upInBackground(ovndPath)
	w := newNode(t, far, "n2", "192.0.2.12").upInBackground(ovndPath, "--join", m.token("worker"), hostPort(m.addr, 2377))
	m.must("network", "create", "-d", "overlay", "--attachable", "net")
	m.serve("web", "--network", "net", "--replicas", "4", "-p", "8080:80", "--update-order", "start-first", "ovnd/whoami")
	var clients []loadClient
	for _, n := range []*node{m, w} {
		clients = append(clients,
			loadClient{n.startAgent("--network", "net"), "http://web/"},
			loadClient{n.startAgent("--network", "net"), "http://web/"},
			loadClient{startHostAgent(n), "http://" + n.addr + ":8080/"})
	}
	withoutFailures(t, "five updates", clients, func() {
		for range 5 {
			m.must("service", "update", "-q", "--force", "web")
		}
	})
}

// TestRemoveManyServices removes a hundred services at once. Each task stops only when all
// nodes know, and the nodes keep no thread for it. The test prints what the services cost.
func TestRemoveManyServices(t *testing.T) {
	tier.CI(t)
	soak(t)
	const services, moreThreads = 100, 30
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	nodes := threeNodes(t, hosts, addrs)
	m := nodes[0]
	m.must("network", "create", "-d", "overlay", "--subnet", "10.10.0.0/16", "net")
	m.serve("stays", "--network", "net", "--mode", "global", "ovnd/whoami")
	before := reportUsage(t, "1 service", nodes)
	names := make([]string, services)
	began := time.Now()
	for i := range names {
		names[i] = fmt.Sprintf("s%d", i)
		m.must("service", "create", "-d", "-q", "--name", names[i], "--replicas", "3", "--network", "net", "host", "sleep", "10000")
	}
	eventually.Within(10*time.Minute).NoError(m.t, "all tasks run", func() error {
		if running := strings.Count(m.must("service", "ls", "--format", "{{.Replicas}}"), "3/3"); running <= services {
			return fmt.Errorf("%d services are complete", running)
		}
		return nil
	})
	t.Logf("%d tasks after %v", 3*services, time.Since(began).Round(time.Second))
	reportUsage(t, fmt.Sprint(services, " services"), nodes)

	began = time.Now()
	m.must(append([]string{"service", "rm"}, names...)...)
	for _, n := range nodes {
		eventually.NoError(n.t, "the tasks are gone", func() error {
			if left := len(strings.Fields(n.must("ps", "-q"))); left > 1 {
				return fmt.Errorf("%s has %d tasks", n.name, left)
			}
			return nil
		})
		if early := strings.Count(n.said(), "have not confirmed that it drains"); early > 0 {
			t.Errorf("%s: %d tasks stopped before all nodes knew", n.name, early)
		}
	}
	t.Logf("removed after %v", time.Since(began).Round(time.Second))
	for i, threads := range reportUsage(t, "removed", nodes) {
		if threads > before[i]+moreThreads {
			t.Errorf("%s has %d threads, and had %d", nodes[i].name, threads, before[i])
		}
	}
}

// reportUsage prints memory, threads and the traffic of nodes that have been idle for a minute, in
// which gossip exchanges its tables twice. It returns the number of threads of each.
func reportUsage(t *testing.T, what string, nodes [3]*node) (threads [3]int) {
	t.Helper()
	const settling, period = 30 * time.Second, time.Minute
	time.Sleep(settling) // gossip repeats each record
	var sent [3]uint64
	for i, n := range nodes {
		_, sent[i] = n.usage()
	}
	time.Sleep(period)
	for i, n := range nodes {
		status, now := n.usage()
		threads[i] = n.threads()
		t.Logf("%s: %s: %d MB resident, %d MB of its own, %d threads, sends %.1f kB/s",
			what, n.name, status.VmRSS>>20, status.RssAnon>>20, threads[i], float64(now-sent[i])/1000/period.Seconds())
	}
	return threads
}

// usage returns the status of the node's process, and the bytes that its machine has sent.
func (n *node) usage() (status procfs.ProcStatus, sent uint64) {
	n.t.Helper()
	p, err := procfs.NewProc(n.process.Pid())
	if err != nil {
		n.t.Fatal(err)
	}
	if status, err = p.NewStatus(); err != nil {
		n.t.Fatal(err)
	}
	devices, err := p.NetDev()
	if err != nil {
		n.t.Fatal(err)
	}
	return status, devices["ens3"].TxBytes
}

func (n *node) threads() int {
	n.t.Helper()
	all, err := procfs.AllThreads(n.process.Pid())
	if err != nil {
		n.t.Fatal(err)
	}
	return len(all)
}
