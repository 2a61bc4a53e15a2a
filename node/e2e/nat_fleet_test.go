package e2e

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A fleet is a server and laptops, each behind a router of its own.
type fleet struct {
	t       *testing.T
	net     *internet
	server  *node
	token   string
	laptops []*node
}

func newFleet(t *testing.T, laptops int) *fleet {
	t.Helper()
	sites := []site{{name: "server"}}
	for i := range laptops {
		sites = append(sites, site{name: "laptop" + strconv.Itoa(i+1), lan: "192.168.1"})
	}
	f := &fleet{t: t, net: newInternet(t, "198.51.100", sites...)}
	f.server = f.net.first(t, "server")
	f.token = f.server.token("worker")
	return f
}

// join starts the next laptop, with a proxy to the network sealed.
func (f *fleet) join() *node {
	f.t.Helper()
	return f.joinWith(ovndPath)
}

func (f *fleet) joinWith(program string) *node {
	f.t.Helper()
	name := "laptop" + strconv.Itoa(len(f.laptops)+1)
	n := newNode(f.t, f.net.machines[name].host, name, "")
	n.exe = program
	n.start("up", "--foreground", "--hostname", name, "--join", f.token, hostPort(f.server.addr, 2377),
		"--proxy", proxyAt, "--proxy-network", "sealed")
	n.waitReady()
	f.laptops = append(f.laptops, n)
	return n
}

// requestWeb sends one request to the service web via the node's proxy, and does not repeat it.
func (n *node) requestWeb() {
	n.t.Helper()
	if err := n.request("web"); err != nil {
		n.t.Errorf("request of %s: %v", n.name, err)
	}
}

func (n *node) request(service string) error {
	n.t.Helper()
	var c net.Conn
	eventually.NoError(n.t, "the proxy of "+n.name+" listens", func() error {
		return n.host.Do(func() (err error) {
			c, err = net.Dial("tcp", proxyAt)
			return err
		})
	})
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(patience))
	_, err := socks(c, 1, service, 80)
	if err == nil {
		_, err = get(&http.Client{Transport: &http.Transport{
			DisableKeepAlives: true,
			DialContext:       func(context.Context, string, string) (net.Conn, error) { return c, nil },
		}}, "http://"+service+"/")
	}
	return err
}

// The first request of a new node reaches a task on another laptop, also right after a third one was
// killed. Workers know the host names of their peers.
func TestFirstRequest(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	rounds := 2
	if tier.Soaking() {
		rounds = 10
	}
	f := newFleet(t, 1+rounds)
	f.server.tolerateAbsence()
	owner := f.join()
	f.server.serve("web", "--network", "sealed", "--constraint", "node.hostname=="+owner.name, "ovnd/whoami")
	for range rounds {
		n := f.join()
		n.requestWeb()
		eventually.NoError(n.t, n.name+" knows its peers' host names", func() error {
			var names []string
			for _, p := range n.status().Peers {
				names = append(names, p.Hostname)
			}
			if !slices.Contains(names, owner.name) || !slices.Contains(names, f.server.name) {
				return fmt.Errorf("they are %q", names)
			}
			return nil
		})
		n.kill()
	}
}

// In a large swarm new nodes introduce themselves, also to those of the previous release. All reach a task on
// the last one.
func TestIntroductionsWithRelease(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	earlier := newestRelease(t)
	const laptops = 18 // swarms of 16 or more do not rebroadcast an introduction
	f := newFleet(t, laptops)
	f.server.tolerateAbsence()
	f.server.serve("web", "--network", "sealed", "--constraint", "node.role==manager", "ovnd/whoami")
	for i := range laptops {
		program := ovndPath
		if i%8 == 0 {
			program = earlier
		}
		n := f.joinWith(program)
		eventually.NoError(n.t, n.name+" reaches the manager's task", func() error { return n.request("web") })
	}
	last := f.laptops[laptops-1]
	f.server.serve("late", "--network", "sealed", "--constraint", "node.hostname=="+last.name, "ovnd/whoami")
	for _, n := range f.laptops {
		eventually.NoError(n.t, n.name+" reaches the task on "+last.name, func() error { return n.request("late") })
	}
}

// idleCost returns the bytes per second on the first laptop's line, and its CPU time per second.
func (f *fleet) idleCost() (bytes float64, cpu time.Duration) {
	f.t.Helper()
	const warmUp, span = time.Minute, time.Minute // sessions and paths rest after the first
	n := f.laptops[0]
	sample := func() (uint64, time.Duration) {
		stats := n.host.Stats("eth0")
		cpu, err := n.process.CPU()
		if err != nil {
			f.t.Fatal(err)
		}
		return stats.RxBytes + stats.TxBytes, cpu
	}
	time.Sleep(warmUp)
	bytesBefore, cpuBefore := sample()
	time.Sleep(span)
	bytesAfter, cpuAfter := sample()
	return float64(bytesAfter-bytesBefore) / span.Seconds(), (cpuAfter - cpuBefore) / (span / time.Second)
}

// An idle laptop costs little, and hardly more in a swarm of 30 than in one of 5. Join times are only
// logged, because they depend on the machine's other load.
func TestFleet(t *testing.T) {
	tier.CI(t)
	soak(t)
	const maxBytes, maxCPU = 2000, 5 * time.Millisecond
	sizes := []int{5, 30}
	f := newFleet(t, slices.Max(sizes))
	f.server.serve("web", "--network", "sealed", "--constraint", "node.role==manager", "ovnd/whoami")
	var smallBytes float64
	var smallCPU time.Duration
	for _, size := range sizes {
		var joins []time.Duration
		for len(f.laptops) < size {
			began := time.Now()
			f.join().requestWeb()
			joins = append(joins, time.Since(began))
		}
		slices.Sort(joins)
		bytes, cpu := f.idleCost()
		t.Logf("%d laptops: join to first answer %v in the median; idle: %.0f B/s, %v of CPU a second", size, joins[len(joins)/2], bytes, cpu)
		if size == sizes[0] {
			smallBytes, smallCPU = bytes, cpu
		}
		if bytes > min(maxBytes, 2*smallBytes) || cpu > min(maxCPU, 2*smallCPU) {
			t.Errorf("%d laptops: want at most %d B/s and %v, and twice the cost of %d", size, maxBytes, maxCPU, sizes[0])
		}
		for _, n := range f.laptops {
			n.requestWeb()
		}
	}
}
