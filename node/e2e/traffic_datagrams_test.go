package e2e

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A datagramSwarm has a node of each kind, and on each a task of the services "open" and "guarded". The second has
// rules and a proxied VIP.
//
//	server  the manager; public, also by IPv6
//	clear   public, and seals nothing on plain networks
//	bare    public, without TUN
//	home    behind NAT, on a line with an MTU of 1,400
//	office  behind a firewall without UDP, so via a relay
//
// The machine outside has clients, guests, and a server.
type datagramSwarm struct {
	nodes                             []*node
	server, clear, bare, home, office *node
	outside                           *machine
}

const (
	datagramTasks   = 5 // of a service
	datagramMetrics = "127.0.0.1:9323"
	narrowMTU       = 1400
)

func newDatagramSwarm(t *testing.T) *datagramSwarm {
	net := newInternet(t, "198.51.100", site{name: "server", ipv6: true}, site{name: "clear"}, site{name: "bare"},
		site{name: "home", lan: "192.168.1"}, site{name: "office", lan: "172.16.0", nat: lab.NAT{TCPOnly: true}}, site{name: "outside", ipv6: true})
	s := &datagramSwarm{outside: net.machines["outside"]}
	setMTU(t, net.machines["home"].host, "eth0", narrowMTU)
	setMTU(t, net.machines["home"].router, "lan", narrowMTU)
	s.outside.host.Sysctl("net.ipv4.ip_no_pmtu_disc", "1") // else the router of home drops its server's first large answer
	s.server = net.first(t, "server", "--metrics", datagramMetrics).tolerateAbsence()
	join := s.server.joinArgs()
	worker := func(name string, args ...string) *node {
		n := newNode(t, net.machines[name].host, name, net.machines[name].public)
		n.start(slices.Concat([]string{"up", "--foreground", "--hostname", name}, args, join)...)
		return n
	}
	s.clear, s.bare = worker("clear", "--seal", "none"), worker("bare", noTUN...)
	s.home, s.office = worker("home"), worker("office")
	s.nodes = []*node{s.server, s.clear, s.bare, s.home, s.office}
	s.createService("open", "8")
	s.createService("guarded", "9", "--label", "ovnd.vip=proxy", "--label", "ovnd.allow.7100-7102/udp=nodes,invite:*,outside")
	for _, n := range s.nodes {
		n.waitReady()
	}
	return s
}

func setMTU(t *testing.T, host *lab.Host, device string, mtu int) {
	link, err := host.Netlink().LinkByName(device)
	if err == nil {
		err = host.Netlink().LinkSetMTU(link, mtu)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// createService publishes the servers' ports 710x at DIGIT10x, and two of them in host mode at DIGIT20x.
func (s *datagramSwarm) createService(name, digit string, args ...string) {
	args = append(args, "--mode", "global", "--network", "plain", "--network", "sealed", "--env", agentEnv+"=1")
	for i := range 3 {
		args = append(args, "-p", fmt.Sprintf("%s10%d:710%[2]d/udp", digit, i))
	}
	for i := range 2 {
		args = append(args, "-p", fmt.Sprintf("mode=host,protocol=udp,published=%s20%d,target=710%[2]d", digit, i))
	}
	s.server.must(slices.Concat([]string{"service", "create", "-d", "--name", name}, args, []string{"host", testProgram(s.server.t), "datagrams"})...)
}

// A way leads from one kind of client to some tasks.
type way struct {
	name  string
	check func() error
}

// fromHost is the way of a program on a machine.
func fromHost(host *lab.Host, kind, addr string, tasks int) way {
	return way{fmt.Sprintf("%s %s from %s", kind, addr, host.Name()), func() error {
		return host.Do(func() error { return checkSizes(dialDatagrams(addr), tasks, maxDatagram) })
	}}
}

// fromSandbox is the way of an agent.
func fromSandbox(a *sandbox, kind, addr string, tasks int) way {
	return way{fmt.Sprintf("%s %s from %s", kind, addr, a.node.name), func() error { return a.ask(nil, "sizes", addr, strconv.Itoa(tasks)) }}
}

func (s *datagramSwarm) publishedWays() (ways []way) {
	for _, at := range []string{s.server.addr, "[2001:db8::1]", s.clear.addr, s.bare.addr} {
		for _, port := range []string{"8100", "8101", "8102", "9100", "9101"} {
			ways = append(ways, fromHost(s.outside.host, "ingress", at+":"+port, datagramTasks))
		}
		for _, port := range []string{"8200", "8201", "9200"} {
			ways = append(ways, fromHost(s.outside.host, "host mode", at+":"+port, 1))
		}
	}
	for _, n := range []*node{s.home, s.office} {
		ways = append(ways, fromHost(n.host, "ingress", "127.0.0.1:8101", datagramTasks), fromHost(n.host, "host mode", "[::1]:8201", 1))
	}
	return ways
}

// sandboxWays are those of an agent on the networks plain and sealed.
func (s *datagramSwarm) sandboxWays(a *sandbox) (ways []way) {
	for _, name := range []string{"open.plain", "open.sealed", "guarded.plain", "guarded.sealed"} {
		for _, port := range []string{wildcardPort, connectingPort} {
			ways = append(ways, fromSandbox(a, "VIP", name+":"+port, datagramTasks))
		}
		for _, task := range a.waitNames("tasks."+name, datagramTasks) {
			ways = append(ways, fromSandbox(a, "task of "+name, task+":"+wildcardPort, 1))
		}
	}
	if a.node != s.office {
		ways = append(ways, fromSandbox(a, "egress", s.outside.public+":"+wildcardPort, 1))
	}
	return ways
}

// programWays are those of programs without an interface: by forwards, by SOCKS, and to an exposed server on
// the machine outside. Their ports begin with two digits.
func programWays(n *node, digits string) []way {
	session := func(args ...string) { n.attend(n.command(n.t.Context(), args...)).waitOutput("Ctrl-C") }
	at := "127.0.0.1:" + digits
	session("forward", "--network", "plain", at+"01", "open:7101/udp", at+"02", "guarded:7100/udp")
	session("proxy", "--network", "plain", "--listen", at+"03")
	return []way{
		fromHost(n.host, "forward of "+n.name, at+"01", datagramTasks), fromHost(n.host, "forward of "+n.name, at+"02", datagramTasks),
		{"SOCKS of " + n.name, func() error {
			dial := func() (net.Conn, error) { return dialSOCKS(at+"03", "open", 7100) }
			return n.host.Do(func() error { return checkSizes(dial, datagramTasks, maxDatagram-len("0003 open:p")) })
		}},
	}
}

// A socksConn exchanges datagrams with one destination by UDP ASSOCIATE.
type socksConn struct {
	net.Conn
	control net.Conn
	head    []byte
}

func dialSOCKS(proxy, name string, port uint16) (net.Conn, error) {
	control, err := net.Dial("tcp", proxy)
	if err != nil {
		return nil, err
	}
	c := &socksConn{control: control, head: binary.BigEndian.AppendUint16(append([]byte{0, 0, 0, 3, byte(len(name))}, name...), port)}
	relay, err := socks(control, 3, "0.0.0.0", 0)
	if err == nil {
		c.Conn, err = net.Dial("udp", relay.String())
	}
	return c, err
}

func (c *socksConn) Write(b []byte) (int, error) { return c.Conn.Write(slices.Concat(c.head, b)) }

func (c *socksConn) Read(b []byte) (int, error) {
	const headLen = 10 // with an IPv4 address
	n, err := c.Conn.Read(b)
	return copy(b, b[headLen:max(n, headLen)]), err
}

func (c *socksConn) Close() error { return errors.Join(c.Conn.Close(), c.control.Close()) }

// guest starts a guest on the machine outside.
func (s *datagramSwarm) guest(t *testing.T, name string, env ...string) *node {
	g := newNode(t, s.outside.host, name, "")
	g.env, g.log = env, filepath.Join(g.stateDir, "ovnd.log")
	t.Cleanup(func() { g.run("down") })
	g.must("up", "--hostname", name, "--join", s.server.must("invite", "create", "-q", name, "--network", "plain", "--network", "sealed"))
	return g
}

// TestDatagrams sends datagrams of all sizes on all ways, each only once, and then some that cannot be delivered.
func TestDatagrams(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	s := newDatagramSwarm(t)
	echo := s.server.command(t.Context())
	echo.Path, echo.Args, echo.Env = testProgram(t), []string{"agent", "datagrams"}, append(echo.Env, agentEnv+"=1")
	s.outside.host.Start(echo)
	linux, portable := s.guest(t, "linux"), s.guest(t, "portable", "OVND_GUEST_ONLY=1")
	agents := make(map[*node]*sandbox)
	ways := s.publishedWays()
	for _, n := range []*node{s.server, s.clear, s.home, s.office, linux} {
		agents[n] = n.startAgent("--network", "plain", "--network", "sealed")
		ways = append(ways, s.sandboxWays(agents[n])...)
	}
	ways = slices.Concat(ways, programWays(s.server, "61"), programWays(s.bare, "62"), programWays(linux, "63"), programWays(portable, "64"))
	portable.attend(portable.command(t.Context(), "expose", "--network", "plain", "exposed:7/udp", wildcardPort)).waitOutput("Ctrl-C")
	ways = append(ways, fromSandbox(agents[s.home], "guest's server", "exposed:7", 1))

	for _, w := range ways {
		if err := w.check(); err != nil {
			for _, n := range append(s.nodes, linux) {
				t.Logf("%s has dropped %v", n.name, n.status().Drops)
			}
			t.Fatalf("%s: %v", w.name, err)
		}
	}
	t.Logf("%d sizes on %d ways", len(datagramSizes()), len(ways))
	s.checkTooBig(agents[s.home])
	s.checkRefusals(agents[s.server])
	s.checkOverflows(agents[s.server])
	for _, n := range s.nodes {
		checkStatus(t, n)
	}
}

// expectDrops checks that an action makes the node count more packets for a reason.
func (n *node) expectDrops(reason string, action func() error) {
	n.t.Helper()
	before := n.status().Drops[reason]
	if err := action(); err != nil {
		n.t.Fatal(err)
	}
	eventually.Within(exchangePatience).NoError(n.t, n.name+" counts "+reason, func() error {
		if drops := n.status().Drops; drops[reason] == before {
			return fmt.Errorf("it has %v", drops)
		}
		return nil
	})
}

// checkTooBig needs an agent on a narrow line.
func (s *datagramSwarm) checkTooBig(a *sandbox) {
	task := a.waitNames("tasks.open.plain", datagramTasks)
	own := s.home.must("status", "--format", "{{range .Ports}}{{.Addresses}}{{end}}")
	remote := task[slices.IndexFunc(task, func(addr string) bool { return !strings.Contains(own, addr+"]") })]
	s.home.expectDrops("too_big", func() error { return a.ask(nil, "insist", remote+":"+wildcardPort, "1400") })
	s.home.expectDrops("host_too_big", func() error { return a.ask(nil, "insist", s.outside.public+":"+wildcardPort, "1400") })
}

func sendOnce(host *lab.Host, addr string, size int) func() error {
	return func() error {
		return host.Do(func() error {
			c, err := net.Dial("udp", addr)
			if err == nil {
				defer c.Close()
				_, err = c.Write(make([]byte, size))
			}
			return err
		})
	}
}

// checkRefusals needs an agent on the server.
func (s *datagramSwarm) checkRefusals(a *sandbox) {
	m := s.server
	for reason, action := range map[string]func() error{
		"oversize":             sendOnce(s.outside.host, "[2001:db8::1]:8100", maxDatagram+1),
		"proxy_foreign_sender": func() error { return m.whileStopped(sendOnce(m.host, "127.0.0.1:6101", 1)) }, // it has closed its socket
		"host_send_error":      func() error { return a.ask(nil, "flood", "203.0.113.1:7", "1") },             // the machine has no route
		"port_closed":          func() error { return a.ask(nil, "flood", "172.18.0.1:4789", "1") },           // other ports of the gateway lead to the machine
		"egress_refused":       func() error { return a.ask(nil, "flood", s.outside.public+":4789", "1") },
	} {
		m.expectDrops(reason, action)
	}
}

// whileStopped runs an action while the node's process is suspended.
func (n *node) whileStopped(action func() error) error {
	pid := n.suspend()
	return errors.Join(action(), syscall.Kill(pid, syscall.SIGCONT))
}

// checkOverflows needs an agent on the server.
func (s *datagramSwarm) checkOverflows(a *sandbox) {
	m := s.server
	m.expectDrops("task_queue_full", func() error {
		return m.whileStopped(func() error { return a.ask(nil, "flood", s.outside.public+":9", "5000") })
	})
	m.expectDrops("receive_overflow", func() error {
		return m.whileStopped(func() error { return s.outside.host.Do(func() error { return flood(m.addr+":8200", 5000) }) })
	})
	metrics, err := m.tryGet("http://" + datagramMetrics + "/metrics")
	if want := `dropped_packets_total{reason="receive_overflow"}`; !strings.Contains(metrics, want) || !strings.Contains(m.must("status"), "receive_overflow") {
		m.t.Errorf("status or the metrics lack %s; %v", want, err)
	}
}
