package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// proxyAt is the address of the nodes' proxies in these tests.
const proxyAt = "127.0.0.1:1080"

// curl fetches a URL through a proxy.
func (n *node) curl(proxy, url string, args ...string) result {
	n.t.Helper()
	return n.program(nil, "curl", slices.Concat([]string{"-sS", "--max-time", "30", "--noproxy", "", "--proxy", proxy}, args, []string{url})...)
}

// curlTasks fetches a URL several times, each time over a new connection, and counts
// the answers of each task.
func (n *node) curlTasks(who map[string]int, times int, url string, args ...string) result {
	n.t.Helper()
	args = slices.Concat([]string{"-sS", "--max-time", "30", "-H", "Connection: close"}, args, slices.Repeat([]string{url}, times))
	r := n.program(nil, "curl", args...)
	for l := range strings.Lines(r.stdout) {
		if task, ok := strings.CutPrefix(l, "task: "); ok {
			who[strings.TrimSpace(task)]++
		}
	}
	return r
}

// line returns the value of "key: " in the output of ovnd/whoami.
func line(body, key string) string {
	for l := range strings.Lines(body) {
		if v, ok := strings.CutPrefix(l, key+": "); ok {
			return strings.TrimSpace(v)
		}
	}
	return ""
}

// A proxied consists of three nodes with services. The first node has a proxy.
type proxied struct {
	nodes [3]*node
}

// newProxied starts the nodes with the given arguments, and the services web, with a
// VIP, and rr, without one. Each has three tasks.
func newProxied(t *testing.T, args [3][]string) *proxied {
	t.Helper()
	lab.Program(t, "curl")
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	for _, h := range hosts {
		h.Up("lo")
	}
	p := &proxied{}
	p.nodes[0] = newNode(t, hosts[0], "n1", addrs[0]).up(append([]string{"--proxy", "127.0.0.1"}, args[0]...)...)
	join := p.nodes[0].joinArgs()
	for i := 1; i < 3; i++ {
		p.nodes[i] = newNode(t, hosts[i], fmt.Sprintf("n%d", i+1), addrs[i]).up(slices.Concat(args[i], join)...)
	}
	m := p.nodes[0]
	m.must("network", "create", "-d", "overlay", "--attachable", "--subnet", "10.10.0.0/16", "net")
	m.serve("web", "--network", "net", "--replicas", "3", "-p", "8080:80", "ovnd/whoami")
	m.serve("rr", "--network", "net", "--replicas", "3", "--endpoint-mode", "dnsrr", "ovnd/whoami")
	return p
}

// TestProxies tests everything that the node offers to programs without an interface.
// The tasks are in sandboxes.
func TestProxies(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	p := newProxied(t, [3][]string{})
	run := subtests(t, p.nodes[:]...)
	run("names", p.names)
	run("errors", p.errors)
	run("nc", p.nc)
	run("forward", p.forward)
	run("expose", p.expose)
	run("datagrams", p.datagrams)
	run("PAC file", p.pac)
	run("forward UDP", p.forwardUDP)
	run("a thousand connections", p.thousand)
	run("credentials", p.credentials)
	run("internal", p.internal)
	run("the name of a service", p.serviceName)
	for _, n := range p.nodes {
		checkStatus(t, n)
	}
	run("a node stands still", p.standsStill)
}

// names: curl reaches VIPs, tasks and dnsrr names over both protocols, on all nodes.
// Tasks behind a VIP are used strictly in turn.
func (p *proxied) names(t *testing.T) {
	m := p.nodes[0]
	task := strings.Fields(m.must("service", "ps", "-q", "--no-trunc", "web"))[0]
	name := "web." + strings.Fields(m.must("service", "ps", "--filter", "id="+task, "--format", "{{.Name}}", "web"))[0][len("web."):] + "." + task
	for _, by := range [][]string{
		{"socks5h://" + proxyAt}, {"http://" + proxyAt}, {"http://" + proxyAt, "--proxytunnel"},
	} {
		for name, want := range map[string]int{"web": 3, "tasks.web": 3, "rr": 3, "tasks.rr": 3, "web.net": 3, "WEB": 3, name: 1} {
			who := map[string]int{} // in all attempts: names without a VIP have no turns
			eventually.NoError(m.t, fmt.Sprintf("%s answers by %s with %d tasks", name, by, want), func() error {
				r := m.curlTasks(who, 2*want, "http://"+name+"/", append([]string{"--noproxy", "", "--proxy"}, by...)...)
				if len(who) != want {
					return fmt.Errorf("%v answered, %+v", who, r)
				}
				return nil
			})
		}
	}
	m.expectTurns("by SOCKS5", 3, 12, 0, func() fetched {
		got, began := fetched{Who: map[string]int{}}, time.Now()
		m.curlTasks(got.Who, 12, "http://web/", "--noproxy", "", "--proxy", "socks5h://"+proxyAt)
		got.Slow = int(time.Since(began) / secondDialDelay) // at most
		return got
	})
}

// errors: each error has its own reply, status and text.
func (p *proxied) errors(t *testing.T) {
	m := p.nodes[0]
	for _, tc := range []struct {
		where, reply, status, text string
	}{
		{"nowhere.invalid", "(4)", "502", "no such name"},
		{"web:81", "(5)", "502", "connection refused"},
		{"tasks.web:81", "(5)", "502", "connection refused"},
		{"10.10.200.200", "(4)", "502", "no route to host"},
		{"127.0.0.1:1080", "(2)", "403", "not allowed"},
	} {
		r := m.curl("socks5h://"+proxyAt, "http://"+tc.where+"/")
		if r.code != 97 || !strings.Contains(r.stderr, tc.reply) {
			t.Errorf("SOCKS5 to %s: %+v, want reply %s", tc.where, r, tc.reply)
		}
		r = m.curl("http://"+proxyAt, "http://"+tc.where+"/", "-w", "%{http_code}")
		if !strings.HasSuffix(r.stdout, tc.status) || !strings.Contains(r.stdout, tc.text) {
			t.Errorf("HTTP to %s: %+v, want %s and %q", tc.where, r, tc.status, tc.text)
		}
	}
	if r := m.run("env"); r.code != 0 || !strings.Contains(r.stdout, "export ALL_PROXY='socks5h://ovnd:") {
		t.Errorf("env: %+v", r)
	}
	if r := p.nodes[1].run("env"); r.code != 1 || !strings.Contains(r.stderr, "ovnd up --proxy") {
		t.Errorf("env of a node without proxy: %+v", r)
	}
}

// nc: data passes in both directions, and so do the ends. Errors have an exit status.
func (p *proxied) nc(t *testing.T) {
	n := p.nodes[1] // this node has tasks but no proxy
	data := make([]byte, 4<<20)
	for i := range data {
		data[i] = byte(rand.Uint32())
	}
	for _, name := range []string{"web", "rr", "tasks.web"} {
		r := n.runWith(bytes.NewReader(data), "nc", "--network", "net", name, "7")
		greeting, echoed, _ := strings.Cut(r.stdout, "\n")
		if r.code != 0 || !strings.HasPrefix(greeting, "host=") || echoed != string(data) {
			t.Errorf("nc %s: exit %d, %q and %d of %d bytes came back; %s", name, r.code, greeting, len(echoed), len(data), r.stderr)
		}
	}
	for _, tc := range []struct {
		args, text string
	}{
		{"--network net nowhere 7", "no such name"},
		{"--network net web 81", "connection refused"},
		{"--network net 10.10.200.200 81", "no route to host"},
		{"--network lost web 81", "network lost"},
		{"--network net web http", "port"},
		{"--network net web", "requires 2 arguments"},
	} {
		if r := n.run(append([]string{"nc"}, strings.Fields(tc.args)...)...); r.code != 1 || !strings.Contains(r.stderr, tc.text) || r.stdout != "" {
			t.Errorf("nc %s: %+v, want 1 and %q", tc.args, r, tc.text)
		}
	}
}

// forward: a service gets a port on a machine, until the command ends.
func (p *proxied) forward(t *testing.T) {
	n := p.nodes[2]
	path := filepath.Join(filepath.Dir(n.stateDir), "web.sock")
	tcp := n.attend(n.command(context.Background(), "forward", "--network", "net", "9000", "web:80"))
	unix := n.attend(n.command(context.Background(), "forward", "--network", "net", path, "tasks.rr:80"))
	tcp.waitOutput("127.0.0.1:9000 leads to web:80 on net")
	unix.waitOutput(path + " leads to")
	for _, args := range [][]string{{"http://127.0.0.1:9000/"}, {"http://[::1]:9000/"}, {"--unix-socket", path, "http://x/"}} {
		r := n.program(nil, "curl", append([]string{"-sS", "--max-time", "30", "--noproxy", "*"}, args...)...)
		if r.code != 0 || line(r.stdout, "task") == "" {
			t.Errorf("%v: %+v", args, r)
		}
	}
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the socket: %v, %v", info, err)
	}

	// The user of forward sees why there is no answer. The client only sees a reset.
	astray := n.attend(n.command(context.Background(), "forward", "--network", "net", "9001", "nowhere:80"))
	astray.waitOutput("127.0.0.1:9001 leads to")
	if r := n.program(nil, "curl", "-sS", "--max-time", "30", "--noproxy", "*", "http://127.0.0.1:9001/"); r.code == 0 {
		t.Errorf("a forward to nowhere: %+v", r)
	}
	astray.waitOutput("nowhere:80: no such name on network net")
	n.expectInStatus("127.0.0.1:9000", path, "web:80")
	terminateAll(t, tcp, unix, astray)
	eventually.NoError(n.t, "the forward's socket is gone", func() error {
		if _, err := os.Stat(path); err == nil {
			return errors.New("it is still there")
		}
		return nil
	})
}

// expose: a program on a machine becomes an endpoint, until the command ends.
func (p *proxied) expose(t *testing.T) {
	n, m := p.nodes[2], p.nodes[0]
	startHostAgent(n) // its echo server is at 127.0.0.1:7001
	stream := n.attend(n.command(context.Background(), "expose", "--network", "net", "lab:77", "7001"))
	stream.waitOutput("lab:77 (10.10.")
	datagrams := n.attend(n.command(context.Background(), "expose", "--network", "net", "labdns:53/udp", "127.0.0.1:7000"))
	datagrams.waitOutput("labdns:53/udp (10.10.")
	eventually.NoError(m.t, "the exposed program answers from another node", func() error {
		r := m.runWith(strings.NewReader("over the overlay"), "nc", "--network", "net", "lab", "77")
		if r.code != 0 || r.stdout != "over the overlay" {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	client := m.startAgent("--network", "net")
	client.waitUDP(t, "labdns")
	if r := m.run("nc", "--network", "net", "lab", "78"); r.code != 1 || !strings.Contains(r.stderr, "refused") {
		t.Errorf("another port of the exposed program: %+v", r)
	}
	n.expectInStatus("lab (10.10.")
	terminateAll(t, stream, datagrams)
	eventually.NoError(m.t, "the exposed name is gone", func() error {
		if r := m.run("nc", "--network", "net", "lab", "77"); !strings.Contains(r.stderr, "no such name") {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
}

// expectInStatus checks that `ovnd status` prints these texts.
func (n *node) expectInStatus(texts ...string) {
	n.t.Helper()
	status := n.must("status")
	for _, want := range texts {
		if !strings.Contains(status, want) {
			n.t.Errorf("status has no %q:\n%s", want, status)
		}
	}
}

// terminateAll sends SIGTERM to commands, which have to end without an error.
func terminateAll(t *testing.T, commands ...*sandbox) {
	t.Helper()
	for _, s := range commands {
		_ = s.process.Signal(syscall.SIGTERM)
		if err := s.process.Wait(); err != nil {
			t.Errorf("after SIGTERM: %v, %s", err, s.out.String())
		}
	}
}

// waitUDP waits until a datagram to port 53 of a name is echoed.
func (s *sandbox) waitUDP(t *testing.T, name string) {
	t.Helper()
	eventually.NoError(s.node.t, name+" echoes datagrams", func() error {
		var addrs []string
		if err := s.ask(&addrs, "lookup", name); err != nil || len(addrs) != 1 {
			return fmt.Errorf("%v, %w", addrs, err)
		}
		var back int
		if err := s.ask(&back, "udp", addrs[0]+":53", "5", "100"); err != nil || back != 5 {
			return fmt.Errorf("%d of 5 came back, %w", back, err)
		}
		return nil
	})
}

// credentials: only correct credentials work.
func (p *proxied) credentials(t *testing.T) {
	m := p.nodes[0]
	env := m.must("env")
	for l := range strings.Lines(env) {
		if _, url, ok := strings.Cut(l, "ALL_PROXY='"); ok && strings.HasPrefix(l, "export ALL") {
			url = strings.Trim(strings.TrimSpace(url), "'")
			if r := m.curl(url, "http://web/"); r.code != 0 {
				t.Errorf("%s: %+v", url, r)
			}
		}
	}
	for _, user := range []string{"ovnd:wrong", "task-000000000000:wrong", ":"} {
		r := m.curl("http://"+proxyAt, "http://web/", "--proxy-user", user, "-w", "%{http_code}")
		if user != ":" && !strings.HasSuffix(r.stdout, "407") {
			t.Errorf("%s: %+v, want 407", user, r)
		}
		if user == ":" && line(r.stdout, "task") == "" {
			t.Errorf("empty credentials of an own process: %+v", r)
		}
	}
	secret := filepath.Join(m.stateDir, "proxy.json")
	if info, err := os.Stat(secret); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the secret: %v, %v", info, err)
	}
}

// internal: a proxy for an internal network does not connect to the outside.
func (p *proxied) internal(t *testing.T) {
	m := p.nodes[0]
	m.must("network", "create", "-d", "overlay", "--attachable", "--internal", "closed")
	defer m.waitSucceeds("network", "rm", "closed")
	s := m.attend(m.command(context.Background(), "proxy", "--network", "closed", "--listen", "1081"))
	s.waitOutput("proxy at 127.0.0.1:1081 for closed")
	outside := startHostAgent(p.nodes[1])
	defer outside.process.Kill()
	r := m.curl("http://127.0.0.1:1081", "http://192.0.2.12:7001/", "-w", "%{http_code}")
	if !strings.HasSuffix(r.stdout, "403") || !strings.Contains(r.stdout, "--internal") {
		t.Errorf("to the world outside: %+v, want 403", r)
	}
	r = m.curl("http://127.0.0.1:1081", "http://web/", "-w", "%{http_code}")
	if !strings.HasSuffix(r.stdout, "502") {
		t.Errorf("to a name of another network: %+v, want 502", r)
	}
	_ = s.process.Signal(syscall.SIGINT)
	if err := s.process.Wait(); err != nil {
		t.Errorf("after SIGINT: %v, %s", err, s.out.String())
	}
}

// standsStill: a backend that does not answer does not count as a refusal.
func (p *proxied) standsStill(t *testing.T) {
	m, n := p.nodes[0], p.nodes[2]
	task := ""
	for l := range strings.Lines(n.must("ps", "--format", "{{.Names}}")) {
		if strings.HasPrefix(l, "web.") {
			task = strings.TrimSpace(l)
		}
	}
	if task == "" {
		t.Fatal("no task on the third node")
	}
	if r := m.curl("socks5h://"+proxyAt, "http://"+task+"/"); r.code != 0 {
		t.Fatalf("%s: %+v", task, r)
	}
	n.suspend()
	defer func() { _ = n.process.Signal(syscall.SIGCONT) }()
	r := m.curl("http://"+proxyAt, "http://"+task+"/", "-w", "%{http_code}")
	if !strings.HasSuffix(r.stdout, "504") && !strings.Contains(r.stdout, "no route to host") {
		t.Errorf("%s: %+v, want 504, or no route once the node is taken for dead", task, r)
	}
}

// TestProxyLetsGo: the node's own proxy, which has no fixed networks, leaves a network
// after using it. The same holds for a command that could not start because another
// network is missing.
func TestProxyLetsGo(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	lab.Program(t, "curl")
	hosts, addrs := oneMachine(t)
	n := newNode(t, hosts[0], "n1", addrs[0]).up("--proxy", "127.0.0.1")
	for _, network := range []string{"one", "two"} {
		n.must("network", "create", "-d", "overlay", "--attachable", network)
		n.serve("web", "--network", network, "ovnd/whoami")
		eventually.NoError(n.t, "the service of network "+network+" answers", func() error {
			if r := n.curl("socks5h://"+proxyAt, "http://web."+network+"/"); line(r.stdout, "service") != "web" {
				return fmt.Errorf("%+v", r)
			}
			// Some seconds after that request the node leaves the network.
			if got := n.must("status", "--format", "{{json .Proxies}}"); !strings.Contains(got, `"Networks":["`+network+`"]`) {
				return fmt.Errorf("status: %s", got)
			}
			return nil
		})
		for _, args := range [][]string{{"proxy", "--listen", "1081"}, {"forward", "9000", "web:80"}} {
			if _, err := n.try(slices.Concat(args[:1], []string{"--network", network, "--network", "lost"}, args[1:])...); err == nil {
				t.Errorf("%v began on a network that is not there", args)
			}
		}
		n.must("service", "rm", "web")
		eventually.NoError(n.t, "network "+network+" can go", func() error {
			_, err := n.try("network", "rm", network)
			return err
		})
	}
}
