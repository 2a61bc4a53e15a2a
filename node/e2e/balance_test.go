package e2e

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// whoami creates a service with the built-in program that reports which task has
// answered, and waits until it has converged.
func whoami(m *node, name string, replicas int, args ...string) {
	m.t.Helper()
	m.serve(name, slices.Concat([]string{"--replicas", fmt.Sprint(replicas)}, args, []string{"ovnd/whoami"})...)
}

// requests returns how many requests each client sends in these tests.
func requests() int {
	if tier.Soaking() {
		return 100_000
	}
	return 1_500
}

// TestRoundRobin counts the answers of each task. Requests that enter at the same node
// go to the tasks strictly in turn, through the VIP and through a published port of any
// node.
func TestRoundRobin(t *testing.T) {
	t.Parallel()
	hosts, addrs := oneMachine(t)
	nodes := threeNodes(t, hosts, addrs)
	m := nodes[0]
	m.must("network", "create", "-d", "overlay", "--attachable", "net")
	whoami(m, "web", 5, "--network", "net", "-p", "8080:80")
	outside := startHostAgent(m)
	for _, n := range nodes {
		countTurns(t, n, n.startAgent("--network", "net"), 5, n.name+" by the VIP", "http://web/")
		countTurns(t, n, outside, 5, n.name+" by the published port", "http://"+n.addr+":8080/")
	}
	for _, n := range nodes {
		checkStatus(t, n)
	}
}

// countTurns waits until all tasks answer, and makes a client send requests through the
// balancer of a node. Each task has to answer its share.
func countTurns(t *testing.T, balancer *node, from *sandbox, tasks int, what, url string) {
	t.Helper()
	from.waitFetch(url, tasks)
	n := requests()
	balancer.expectTurns(what, tasks, n, 1, func() fetched {
		var got fetched
		begin := time.Now()
		from.mustAsk(&got, "fetch", url, fmt.Sprint(n), "64")
		t.Logf("%s: %d requests, each on a connection of its own, in %v", what, n, time.Since(begin).Round(time.Millisecond))
		if got.Failed > 0 {
			t.Errorf("%s: %d of %d failed (%s)", what, got.Failed, n, got.Error)
		}
		return got
	})
}

// expectTurns checks that each task answers its share of the requests that send makes through
// this node, give or take slack. On a busy machine a slow handshake costs a turn, and a backend
// that misses one is skipped for some seconds, and then until it answers again. That can outlast an attempt, so
// the requests are sent again if any turn has failed so far.
func (n *node) expectTurns(what string, tasks, requests, slack int, send func() fetched) {
	n.t.Helper()
	eventually.NoError(n.t, what+": the tasks answer in turn", func() error {
		before := n.failedTurns()
		got := send()
		failed := n.failedTurns() - before
		share, tolerance := requests/tasks, slack+failed+got.Slow
		even := len(got.Who) == tasks
		for _, count := range got.Who {
			even = even && count >= share-tolerance && count <= share+tolerance
		}
		if even {
			return nil
		}
		err := fmt.Errorf("%s: %d requests to %d tasks, %d turns failed, %d were slow: answered by %v", what, requests, tasks, failed, got.Slow, got.Who)
		if before+failed == 0 || tier.Soaking() {
			n.t.Fatal(err)
		}
		return err
	})
}

// failedTurns returns the number of failed turns of the node's balancers.
func (n *node) failedTurns() (sum int) {
	n.t.Helper()
	for _, s := range n.status().Services {
		for _, b := range s.Backends {
			sum += int(b.Failures)
		}
	}
	return sum
}

// TestBackendDies kills a backend under load. Requests that had not reached it are
// answered by the others.
func TestBackendDies(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	nodes := threeNodes(t, hosts, addrs)
	m := nodes[0]
	m.must("network", "create", "-d", "overlay", "--attachable", "net")
	whoami(m, "web", 3, "--network", "net")
	backendDies(t, m, nodes[1].startAgent("--network", "net"), 6_000)
}

// backendDies kills the manager's task of web, which has three tasks, while a client
// sends requests.
func backendDies(t *testing.T, m *node, client *sandbox, requests int) {
	t.Helper()
	client.waitFetch("http://web/", 3)
	before := client.node.connections("web")
	counted := make(chan fetched, 1)
	go func() {
		var got fetched
		if err := client.ask(&got, "fetch", "http://web/", fmt.Sprint(requests), "16"); err != nil {
			got.Error = err.Error()
		}
		counted <- got
	}()
	eventually.NoError(client.node.t, "all three have answered", func() error {
		if n := client.node.connections("web") - before; n < 100 { // 16 concurrent requests
			return fmt.Errorf("%d connections", n)
		}
		return nil
	})
	m.must("kill", m.containers("web")[0])
	got := <-counted
	// These are requests that the killed task was handling, at most one per client.
	if got.Failed > 16 || len(got.Who) < 3 {
		t.Errorf("%d of %d requests failed: %s; answered by %v", got.Failed, requests, got.Error, got.Who)
	}
	client.waitFetch("http://web/", 3) // it is replaced
	if out := m.must("service", "ps", "web"); !strings.Contains(out, `\_ web.`) || !strings.Contains(out, "task: non-zero exit (137)") {
		t.Errorf("service ps shows no history of the killed task:\n%s", out)
	}
}

// connections returns the number of connections that the node has forwarded to a
// service.
func (n *node) connections(service string) (sum uint64) {
	n.t.Helper()
	for _, s := range n.status().Services {
		for _, b := range s.Backends {
			if s.Name == service {
				sum += b.Connections
			}
		}
	}
	return sum
}

// TestNodeDies kills a node. Its tasks are replaced on other nodes. When it restarts
// too late, it stops its old tasks.
func TestNodeDies(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	nodes := threeNodes(t, hosts, addrs)
	m := nodes[0]
	m.must("network", "create", "-d", "overlay", "--attachable", "net")
	whoami(m, "web", 3, "--network", "net")
	client := m.startAgent("--network", "net")
	before := client.waitNames("tasks.web", 3)
	nodes[2].kill()
	since := time.Now()
	eventually.NoError(m.t, "the dead node's task is out of the names", func() error {
		var now []string
		if err := client.ask(&now, "lookup", "tasks.web"); err != nil {
			return err
		}
		for _, a := range now {
			if !strings.Contains(strings.Join(before, " "), a) {
				return nil // replaced already
			}
		}
		if len(now) == len(before) {
			return fmt.Errorf("%v", now)
		}
		return nil
	})
	t.Logf("out of the names after %v", time.Since(since).Round(100*time.Millisecond))
	returnsAfterReplacement(t, m, client, nodes[2])
	client.waitNames("tasks.web", 3)
}

// returnsAfterReplacement waits until a killed node's task of web, which has three tasks, is
// replaced, and restarts the node only then.
func returnsAfterReplacement(t *testing.T, m *node, client *sandbox, killed *node, args ...string) {
	t.Helper()
	client.waitFetch("http://web/", 3) // on two nodes
	killed.up(args...)
	eventually.NoError(m.t, "three tasks, no more", func() error {
		if out := m.must("service", "ls", "--filter", "name=web", "--format", "{{.Replicas}}"); out != "3/3" {
			return errors.New(out)
		}
		if left := killed.containers("web"); len(left) > 0 {
			return fmt.Errorf("there still are %v", left)
		}
		return nil
	})
	client.waitFetch("http://web/", 3)
}

// TestTasksOutliveTheirNode kills a node and restarts it at once. Its tasks keep their
// processes, addresses and connections.
func TestTasksOutliveTheirNode(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	nodes := threeTolerantNodes(t, hosts, addrs)
	m, w := nodes[0], nodes[1]
	m.must("network", "create", "-d", "overlay", "--attachable", "net")
	m.serve("web", "--network", "net", "--constraint", "node.hostname==n2", "--replicas", "2",
		"--env", agentEnv+"=1", "--env", "WHO={{.Task.Name}}", "host", testProgram(t), "serve")
	client := m.startAgent("--network", "net")
	before := client.waitNames("tasks.web", 2)
	client.open(before[0])
	client.mustAsk(nil, "exchange")
	pids := taskPIDs(w)
	w.kill()
	w.up()
	client.mustAsk(nil, "exchange")
	// The other nodes keep them for three seconds, and a busy machine may need more.
	if after := client.waitNames("tasks.web", 2); !slices.Equal(after, before) {
		t.Errorf("addresses were %v and are %v", before, after)
	}
	eventually.NoError(w.t, "the same processes", func() error {
		if now := taskPIDs(w); now != pids {
			return fmt.Errorf("were %q, are %q", pids, now)
		}
		return nil
	})
	// A node that runs a new task has got the manager's list of its old ones.
	m.serve("new", "--constraint", "node.hostname==n2", "ovnd/whoami")
	client.mustAsk(nil, "exchange")
	if out := m.must("service", "ps", "web", "--format", "{{.Name}} {{.CurrentState}}"); strings.Contains(out, "Failed") || strings.Contains(out, `\_`) {
		t.Errorf("a task was replaced:\n%s", out)
	}
}

// taskPIDs returns the process IDs of a node's tasks.
func taskPIDs(n *node) string {
	n.t.Helper()
	ids := strings.Fields(n.must("ps", "-q", "--filter", "label=com.docker.swarm.task"))
	if len(ids) == 0 {
		return ""
	}
	return sortLines(n.must(append([]string{"inspect", "--format", "{{.State.Pid}} {{.Id}}"}, ids...)...))
}

// TestPublishedPortRefused requests ports that nodes cannot open. For one below 1024
// they open another one.
func TestPublishedPortRefused(t *testing.T) {
	tier.CI(t)
	needsOrdinaryUser(t, "root may open port 80")
	t.Parallel()
	m := singleNode(t)
	r := m.run("service", "create", "--update-monitor", brief, "--name", "low", "-p", "80:80", "-p", "443:80", "ovnd/whoami")
	if r.code != 0 || !strings.Contains(r.stderr, "Port 80/tcp answers at port 8080: node n1") || strings.Count(r.stderr, "sysctl") != 1 ||
		!strings.Contains(r.stderr, "ip_unprivileged_port_start=80") {
		t.Errorf("port 80 of an ordinary user: exit %d, %q", r.code, r.stderr)
	}
	m.must("service", "rm", "low")
	taken := startHostAgent(m) // listens on port 7000
	r = m.run("service", "create", "--name", "taken", "-p", "7000:80", "ovnd/whoami")
	if r.code == 0 || !strings.Contains(r.stderr, "7000/tcp") || !strings.Contains(r.stderr, "n1") || !strings.Contains(r.stderr, "another program or a container uses it") {
		t.Errorf("a port that is taken: exit %d, %q", r.code, r.stderr)
	}
	taken.stdin.Close()
	<-taken.process.Done()
	whoami(m, "free", 1, "-p", "7000:80")
	m.must("service", "rm", "free")
	m.waitPrints("", "ps", "-q")
}

// TestPort80 publishes port 80 on a machine where the user may bind it.
func TestPort80(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	err := hosts[0].Do(func() error {
		return os.WriteFile("/proc/sys/net/ipv4/ip_unprivileged_port_start", []byte("80"), 0o600)
	})
	if err != nil {
		t.Fatal(err)
	}
	m := newNode(t, hosts[0], "n1", addrs[0]).up()
	whoami(m, "web", 2, "-p", "80:80")
	outside := startHostAgent(m)
	outside.waitFetch("http://"+m.addr+"/", 2)
	var got fetched
	outside.mustAsk(&got, "fetch", "http://"+m.addr+"/", "10", "2")
	if got.Failed > 0 || len(got.Who) != 2 {
		t.Errorf("%+v", got)
	}
}

func testProgram(t *testing.T) string {
	t.Helper()
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	return exe
}
