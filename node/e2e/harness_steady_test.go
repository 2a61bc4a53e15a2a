package e2e

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A steadyLoad sends requests to a URL at a constant rate, each over a new connection,
// like users who do not know about changes in the swarm.
type steadyLoad struct {
	mu     sync.Mutex
	result steadyResult
	end    chan struct{}
	wait   sync.WaitGroup
}

// steadyResult is the result of the requests.
type steadyResult struct {
	Sent, Failed int
	Resets       int    // the failures that were resets
	Error        string // the first error
	Slow         []time.Duration
}

const (
	steadyPace = 25 * time.Millisecond
	// steadyLimit is the maximum duration of a request, whatever happens to the tasks.
	// In this time unresponsive backends are skipped.
	steadyLimit = 1500 * time.Millisecond
)

func startSteadyLoad(url string) *steadyLoad {
	l := &steadyLoad{end: make(chan struct{})}
	client := &http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	l.wait.Go(func() {
		tick := time.NewTicker(steadyPace)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
				l.wait.Go(func() { l.request(client, url) })
			case <-l.end:
				return
			}
		}
	})
	return l
}

func (l *steadyLoad) request(client *http.Client, url string) {
	begin := time.Now()
	_, err := get(client, url)
	took := time.Since(begin)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.result.Sent++
	if took > steadyLimit {
		l.result.Slow = append(l.result.Slow, took.Round(time.Millisecond))
	}
	if err != nil {
		l.result.Failed++
		if errors.Is(err, syscall.ECONNRESET) {
			l.result.Resets++
		}
		if l.result.Error == "" {
			l.result.Error = fmt.Sprintf("after %v: %v", took, err)
		}
	}
}

func (l *steadyLoad) stop() steadyResult {
	close(l.end)
	l.wait.Wait()
	return l.result
}

// TestSteadyLoad sends requests through a VIP and through a published port of a healthy
// node. Meanwhile the service is scaled and updated, and other nodes are drained and
// killed. None may fail. That none takes longer than steadyLimit is only checked by
// `make soak` on an idle machine.
func TestSteadyLoad(t *testing.T) { // alone: a node waits three seconds at most for others to know that a task stops
	tier.Full(t)
	soak := tier.Soaking()
	nodes, cut := steadyNodes(t, soak)
	m, last := nodes[0], nodes[len(nodes)-1]
	others := make([]string, 0, len(nodes))
	for _, n := range nodes[:len(nodes)-1] {
		others = append(others, n.name)
	}
	m.must("network", "create", "-d", "overlay", "--attachable", "net")
	m.serve("web", "--network", "net", "--replicas", "6", "-p", "8080:80",
		"--update-parallelism", "2", "ovnd/whoami")
	inside, outside := m.startAgent("--network", "net"), startHostAgent(m)
	loads := map[*sandbox]string{inside: "http://web/", outside: "http://" + m.addr + ":8080/"}
	check := func(what string, during func()) {
		t.Helper()
		for a, url := range loads {
			a.mustAsk(nil, "steady", url)
		}
		during()
		for a, url := range loads {
			var r steadyResult
			a.mustAsk(&r, "steadied")
			t.Logf("%s: %s: %d requests, %d failed, slower than %v: %v", what, url, r.Sent, r.Failed, steadyLimit, r.Slow)
			if r.Failed > 0 || r.Sent == 0 || soak && len(r.Slow) > 0 {
				t.Errorf("%s: %s: %d of %d requests failed (%s), slow ones took %v", what, url, r.Failed, r.Sent, r.Error, r.Slow)
			}
		}
	}
	for _, n := range []string{"12", "3", "6"} {
		check("scaled to "+n, func() { m.must("service", "scale", "web="+n) })
	}
	check("updated", func() { m.must("service", "update", "-q", "--force", "web") })
	check("a node drained", func() {
		m.must("node", "update", "--availability", "drain", last.name)
		eventually.NoError(m.t, "six tasks run on the other nodes", func() error { return m.running("web", 6, others...) })
		m.must("node", "update", "--availability", "active", last.name)
	})
	m.must("service", "update", "-q", "--force", "web") // tasks on all nodes
	check("a node killed", func() {
		last.kill()
		// Each task has several turns, also those that cannot answer.
		for a, url := range loads {
			var got fetched
			if a.mustAsk(&got, "fetch", url, "24", "24"); got.Failed > 0 {
				t.Errorf("%s while a node is dead: %+v", url, got)
			}
		}
		last.up()
	})
	if soak {
		check("a node cut off", func() {
			cut()
			eventually.NoError(m.t, "its tasks are replaced", func() error { return m.running("web", 6, others...) })
		})
		check("a manager killed", func() {
			nodes[1].kill()
			time.Sleep(time.Minute)
			nodes[1].up()
		})
	}
}

// steadyNodes starts five nodes on separate machines, three of which are managers, or
// in the short form three nodes on one machine. cut disconnects the last one.
func steadyNodes(t *testing.T, five bool) (nodes []*node, cut func()) {
	t.Helper()
	if !five {
		hosts, addrs := oneMachine(t)
		three := threeTolerantNodes(t, hosts, addrs)
		return three[:], nil
	}
	l := lab.New(t)
	lan := l.Host("lan")
	var ports []string
	for i := range 5 {
		host, port := l.Host(fmt.Sprintf("m%d", i+1)), fmt.Sprintf("port%d", i+1)
		addr := fmt.Sprintf("192.0.2.%d", 11+i)
		l.Veth(1500, lab.End{Host: host, Name: "ens3", Addrs: []string{addr + "/24"}}, lab.End{Host: lan, Name: port})
		ports = append(ports, port)
		nodes = append(nodes, newNode(t, host, fmt.Sprintf("n%d", i+1), addr))
	}
	lan.Bridge("br0", ports...)
	nodes[0].up()
	for i, n := range nodes[1:] {
		role := "worker"
		if i < 2 {
			role = "manager"
		}
		n.up("--join", nodes[0].token(role), hostPort(nodes[0].addr, 2377))
	}
	return nodes, func() { nodes[4].host.Down("ens3") }
}

// running returns an error unless a service has this number of running tasks, all on
// the named nodes.
func (n *node) running(service string, count int, on ...string) error {
	args := []string{"service", "ps", "--filter", "desired-state=running", "--format", "{{.Node}} {{.CurrentState}}", service}
	out, err := n.try(args...)
	if err != nil {
		return err
	}
	running := 0
	for _, name := range on {
		running += countLines(out, name+" Running")
	}
	if running != count {
		return fmt.Errorf("%d of %d tasks run there:\n%s", running, count, out)
	}
	return nil
}

func countLines(text, prefix string) (n int) {
	for line := range strings.Lines(text) {
		if strings.HasPrefix(line, prefix) {
			n++
		}
	}
	return n
}
