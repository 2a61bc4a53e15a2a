package e2e

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// A deployment is a swarm with many sidecars of the service "web". Its worker has their database and their clients, so
// no connection ends on a manager. All pods share one host.
type deployment struct {
	t         *testing.T
	managers  []*node
	worker    *node
	host      *lab.Host // of the pods
	program   string    // of new pods
	tokenFile string
	pods      map[int]*node // that run, by number
	started   int
	accepted  atomic.Int64 // connections of all applications, without the sidecars' checks
}

// Pod number n has these ports, plus n.
const (
	firstAppPort     = 3000
	firstForwardPort = 5000
)

// newDeployment starts the swarm with a program. network has the options of the pods' network.
func newDeployment(t *testing.T, program string, managers int, network ...string) *deployment {
	l := lab.New(t)
	lan, ports := l.Host("lan"), []string(nil)
	machine := func(name string) *node {
		ports = append(ports, name)
		n := newNode(t, l.Host(name), name, fmt.Sprint("10.200.0.", len(ports)))
		l.Veth(1500, lab.End{Host: n.host, Name: "ens3", Addrs: []string{n.addr + "/24"}}, lab.End{Host: lan, Name: name})
		n.exe = program
		return n
	}
	d := &deployment{t: t, worker: machine("worker"), host: machine("pods").host, program: program}
	for i := range managers {
		d.managers = append(d.managers, machine(fmt.Sprint("manager", i+1)))
	}
	lan.Bridge("br0", ports...)
	m := d.managers[0].up()
	for _, other := range d.managers[1:] {
		other.up(m.managerArgs()...)
	}
	d.worker.up(m.joinArgs()...)
	d.createServices(network...)
	return d
}

// createServices prepares a swarm for the first pod. network has the options of the pods' network.
func (d *deployment) createServices(network ...string) {
	m := d.managers[0]
	m.must(append([]string{"network", "create", "net"}, network...)...)
	m.serve("db", "--network", "net", "--constraint", "node.hostname==worker", "--restart-delay", brief, "--label", "ovnd.allow.7=web", "ovnd/whoami")
	m.must("service", "create", "-d", "--sidecar", "--name", "web", "--network", "net", "-p", "8080:80")
	d.pods, d.tokenFile = make(map[int]*node), filepath.Join(d.t.TempDir(), "token")
	d.invite("first")
	serve := func(c net.Conn) {
		_, _ = c.Read(make([]byte, 1<<10))
		_, _ = io.WriteString(c, "HTTP/1.0 200 OK\r\n\r\n")
	}
	d.listen(firstAppPort-1, serve)
}

// invite puts a new invitation into the pods' token file.
func (d *deployment) invite(name string) {
	token := d.managers[0].must("invite", "create", "-q", name, "--network", "net", "--service", "web")
	if err := os.WriteFile(d.tokenFile, []byte(token), 0o600); err != nil {
		d.t.Fatal(err)
	}
}

func (d *deployment) listen(port int, serve func(net.Conn)) {
	var l net.Listener
	if err := d.host.Do(func() (err error) { l, err = net.Listen("tcp4", hostPort("127.0.0.1", port)); return err }); err != nil {
		d.t.Fatal(err)
	}
	d.t.Cleanup(func() { l.Close() })
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go func() { defer c.Close(); serve(c) }()
		}
	}()
}

// startPods starts more pods. Each application greets with its number, and then echoes.
func (d *deployment) startPods(count int) {
	for range count {
		n := d.started
		d.started++
		d.listen(firstAppPort+n, func(c net.Conn) {
			d.accepted.Add(1)
			fmt.Fprint(c, n)
			_, _ = io.Copy(struct{ io.Writer }{c}, struct{ io.Reader }{c})
		})
		pod := newNode(d.t, d.host, fmt.Sprint("pod", n), "")
		pod.exe, d.pods[n] = d.program, pod
		pod.start("up", "--foreground", "--ephemeral", "--all-users", "--hostname", pod.name, "--join-token-file", d.tokenFile,
			"--service", fmt.Sprint("web=", firstAppPort+n), "--service-check", fmt.Sprintf(":%d/", firstAppPort-1),
			"--forward", fmt.Sprint(firstForwardPort+n, " db:7"))
	}
}

// echoByte returns what a connection sends before its echo of one byte.
func echoByte(c net.Conn) (greeting string, err error) {
	_ = c.SetDeadline(time.Now().Add(10 * time.Second))
	_, _ = io.WriteString(c, "#") // reading fails too
	greeting, err = bufio.NewReader(c).ReadString('#')
	return strings.TrimSuffix(greeting, "#"), err
}

// dialEchoAt returns a working connection to a port of a host's localhost.
func dialEchoAt(host *lab.Host, port int) (c net.Conn, greeting string, err error) {
	if err := host.Do(func() (err error) { c, err = net.Dial("tcp4", hostPort("127.0.0.1", port)); return err }); err != nil {
		return nil, "", err
	}
	if greeting, err = echoByte(c); err != nil {
		c.Close()
	}
	return c, greeting, err
}

// requestAt is dialEchoAt for one exchange.
func requestAt(host *lab.Host, port int) (greeting string, err error) {
	c, greeting, err := dialEchoAt(host, port)
	if err == nil {
		c.Close()
	}
	return greeting, err
}

// waitBackends returns when the worker's load balancer has a backend for each pod.
func (d *deployment) waitBackends() {
	d.t.Helper()
	eventually.Within(5*time.Minute).True(d.t, "all pods are backends", func() bool {
		for _, pod := range d.pods {
			if wakeup.Closed(pod.process.Done()) {
				d.t.Fatalf("%s has exited", pod.name)
			}
		}
		return slices.ContainsFunc(d.worker.status().Services, func(s types.ServiceState) bool { return s.Name == "web" && len(s.Backends) >= len(d.pods) })
	})
}

// waitServing returns when each pod has answered a client, and has reached its database.
func (d *deployment) waitServing() {
	d.t.Helper()
	d.waitBackends()
	silent := maps.Clone(d.pods)
	eventually.Within(3*time.Minute).NoError(d.t, "all pods serve", func() error {
		for range min(len(d.pods), 25) {
			greeting, err := requestAt(d.worker.host, 8080)
			if n, _ := strconv.Atoi(greeting); err == nil && silent[n] != nil {
				if _, err = requestAt(d.host, firstForwardPort+n); err == nil {
					delete(silent, n)
				}
			}
			if err != nil {
				return fmt.Errorf("%d do not: %w", len(silent), err)
			}
		}
		if len(silent) > 0 {
			return fmt.Errorf("%d do not", len(silent))
		}
		return nil
	})
}

// countBy counts the pods by a field of their status.
func (d *deployment) countBy(field func(*types.GuestStatus) string) map[string]int {
	counts := make(map[string]int)
	for _, pod := range d.pods {
		counts[field(pod.status().Guest)]++
	}
	return counts
}

func (d *deployment) spread() map[string]int {
	return d.countBy(func(s *types.GuestStatus) string { return s.Manager })
}

// rotate gives all pods a new invitation, and removes their former one.
func (d *deployment) rotate(former, name string) {
	d.t.Helper()
	d.invite(name)
	for _, pod := range d.pods {
		eventually.Within(time.Minute).True(d.t, pod.name+" has the new invitation", func() bool { return pod.status().Guest.Invitation == name })
	}
	d.managers[0].must("invite", "rm", former)
}

func (d *deployment) restartManagers() {
	for _, m := range d.managers {
		m.down()
		m.up().waitSucceeds("node", "ls")
	}
}

// pool opens an incoming and an outgoing connection for each pod. cut counts those that no longer work.
func (d *deployment) pool() (cut func() (incoming, outgoing int64)) {
	open := func(host *lab.Host, port int) net.Conn {
		c, _, err := dialEchoAt(host, port)
		if err != nil {
			d.t.Fatal(err)
		}
		d.t.Cleanup(func() { c.Close() })
		return c
	}
	var in, out []net.Conn
	for n := range d.pods {
		in, out = append(in, open(d.worker.host, 8080)), append(out, open(d.host, firstForwardPort+n))
	}
	return func() (int64, int64) { return countDead(in), countDead(out) }
}

func (d *deployment) wantNoneCut(cut func() (incoming, outgoing int64)) {
	d.t.Helper()
	if incoming, outgoing := cut(); incoming+outgoing > 0 {
		d.t.Errorf("of %d connections each, %d incoming and %d outgoing ones are cut", len(d.pods), incoming, outgoing)
	}
}

// cutConns probes all connections at once, and returns the errors of the ones that do not echo.
func cutConns[Name comparable](conns map[Name]net.Conn) map[Name]error {
	var mu sync.Mutex
	var all sync.WaitGroup
	cut := make(map[Name]error)
	for name, c := range conns {
		all.Go(func() {
			if _, err := echoByte(c); err != nil {
				mu.Lock()
				defer mu.Unlock()
				cut[name] = err
			}
		})
	}
	all.Wait()
	return cut
}

func countDead(conns []net.Conn) int64 { return int64(len(cutConns(maps.Collect(slices.All(conns))))) }

// keepAsking sends 50 requests a second in each direction, each on a new connection. stop fails the test if one was lost.
func (d *deployment) keepAsking() (stop func()) {
	var (
		all   sync.WaitGroup
		mu    sync.Mutex
		times []time.Duration
		lost  []string
	)
	ask := func(host *lab.Host, port int) {
		began := time.Now()
		_, err := requestAt(host, port)
		mu.Lock()
		defer mu.Unlock()
		if times = append(times, time.Since(began)); err != nil {
			lost = append(lost, fmt.Sprint(began.Format(time.StampMilli), " ", err))
		}
	}
	ctx, cancel := context.WithCancel(d.t.Context())
	numbers := slices.Collect(maps.Keys(d.pods))
	all.Go(func() {
		for i := 0; backoff.Sleep(ctx, 20*time.Millisecond); i++ {
			all.Go(func() { ask(d.worker.host, 8080) })
			all.Go(func() { ask(d.host, firstForwardPort+numbers[i%len(numbers)]) })
		}
	})
	d.t.Cleanup(all.Wait)
	return func() {
		cancel()
		all.Wait()
		slices.Sort(times)
		d.t.Logf("%d of %d requests are lost; 99 %% take up to %v, the slowest %v", len(lost), len(times), times[len(times)*99/100], times[len(times)-1])
		if len(lost) > 0 {
			d.t.Errorf("lost: %q", lost[:min(len(lost), 10)])
		}
	}
}
