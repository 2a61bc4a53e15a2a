package e2e

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// longest is how long a connection may be silent when its path changes.
const longest = 2 * time.Second

// soak skips a test that only `make soak` has.
func soak(t *testing.T) {
	t.Helper()
	tier.Soak(t)
	t.Parallel()
}

var (
	home   = site{name: "home", lan: "192.168.1"}
	runner = site{name: "runner", lan: "10.1.0", nat: lab.NAT{RandomPorts: true}}
)

// downloads runs a download of 20 MB, which takes 10 s, in each direction: one on the plain network
// and one on the encrypted one. It changes something meanwhile. All bytes have to arrive, without a
// long silence.
func downloads(t *testing.T, a, b *sandbox, change func()) {
	t.Helper()
	type result struct {
		silence time.Duration
		err     error
	}
	results := make(chan result, 2)
	receive := func(at *sandbox, from string) {
		var r result
		r.err = at.ask(&r.silence, "download", from, strconv.Itoa(20<<20))
		results <- r
	}
	ofA, ofB := a.addrs(), b.addrs()
	go receive(a, ofB[0])
	go receive(b, ofA[1])
	time.Sleep(4 * time.Second) // downloads are under way
	change()
	for range 2 {
		r := <-results
		t.Logf("longest silence: %v", r.silence.Round(time.Millisecond))
		if r.err != nil || r.silence > longest {
			t.Errorf("silent for %v, at most %v are expected; %v", r.silence, longest, r.err)
		}
	}
}

// A home's router restarts, forgets all flows and has another address.
func TestHomeGetsNewAddress(t *testing.T) {
	tier.CI(t)
	soak(t)
	net := newInternet(t, "198.51.100", site{name: "server"}, home)
	server := net.first(t, "server")
	agents := connect(append([]*node{server}, net.join(t, server, "home")...))
	router := net.machines["home"].router
	downloads(t, agents[0], agents[1], func() { replaceAddr(t, router, "wan", "198.51.100.99/24"); router.ForgetFlows() })
}

// replaceAddr gives an interface another IPv4 address.
func replaceAddr(t *testing.T, h *lab.Host, dev, addr string) {
	t.Helper()
	link, err := h.Netlink().LinkByName(dev)
	if err != nil {
		t.Fatal(err)
	}
	old, err := h.Netlink().AddrList(link, 4)
	if err != nil {
		t.Fatal(err)
	}
	for _, a := range old {
		if err := h.Netlink().AddrDel(link, &a); err != nil {
			t.Fatal(err)
		}
	}
	h.Addr(dev, addr)
}

// Two runners, which need a relay, lose the one they use.
func TestRelayDies(t *testing.T) {
	tier.CI(t)
	soak(t)
	other := runner
	other.name, other.lan = "other", "10.2.0"
	net := newInternet(t, "198.51.100", site{name: "server"}, site{name: "server2"}, runner, other)
	server := net.first(t, "server")
	nodes := append([]*node{server}, net.join(t, server, "server2", "runner", "other")...)
	agents := connect(nodes)
	downloads(t, agents[2], agents[3], func() {
		relay := 0
		if path := nodes[2].pathTo(nodes[3]); strings.HasSuffix(path, "server2") || strings.HasSuffix(path, net.machines["server2"].public) {
			relay = 1
		}
		nodes[relay].kill()
	})
}

// Three jobs of a pipeline start at once. After 70 s, in which routers forget their flows, they
// answer as before.
func TestRunnersAtOnce(t *testing.T) {
	tier.CI(t)
	soak(t)
	sites := []site{{name: "server"}, runner, runner, runner}
	for i := range 3 {
		sites[1+i].name = "runner" + strconv.Itoa(i+1)
	}
	net := newInternet(t, "198.51.100", sites...)
	server := net.first(t, "server")
	agents := connect(append([]*node{server}, net.join(t, server, "runner1", "runner2", "runner3")...))
	for i, a := range agents {
		a.open(agents[(i+1)%len(agents)].addrs()[1])
	}
	time.Sleep(70 * time.Second)
	for _, a := range agents {
		began := time.Now()
		a.mustAsk(nil, "exchange")
		if took := time.Since(began); took > longest {
			t.Errorf("%s has an answer after %v of silence only after %v", a.node.name, 70*time.Second, took)
		}
	}
}

// Two workers join by the manager's IPv6 address, one of which has NAT for IPv4. The others have no
// IPv6.
func TestWorkerOverIPv6(t *testing.T) {
	tier.CI(t)
	soak(t)
	net := newInternet(t, "198.51.100", site{name: "server", ipv6: true}, home,
		site{name: "public", ipv6: true}, site{name: "laptop", lan: "192.168.2", ipv6: true})
	server := net.first(t, "server", "--listen-addr", "::")
	nodes := append([]*node{server}, net.join(t, server, "home")...)
	connect(append(nodes, net.joinAt(t, server, "2001:db8::1", "public", "laptop")...))
}

// A manager at home is reached by forwarded ports.
func TestManagerBehindRouter(t *testing.T) {
	tier.CI(t)
	soak(t)
	manager := site{name: "manager", lan: "192.168.2", nat: lab.NAT{Forward: []uint16{2377, 7946, 4789}, Server: netip.MustParseAddr("192.168.2.2")}}
	net := newInternet(t, "198.51.100", site{name: "server"}, manager, home, runner)
	server := net.first(t, "server")
	at := net.machines["manager"]
	second := newNode(t, at.host, "manager", at.public).up("--join", server.token("manager"), hostPort(server.addr, 2377))
	connect(append([]*node{server, second}, net.join(t, second, "home", "runner")...))
}

// A home whose router maps ports has a direct path to a runner.
func TestRouterMapsPort(t *testing.T) {
	tier.CI(t)
	soak(t)
	net := newInternet(t, "5.0.0", site{name: "server"}, home, runner) // the lab has no way out to the owner of 5.0.0.0/24
	router := net.machines["home"].router
	router.Nft(t, "", "delete", "table", "ip", "lab")
	net.lab.Miniupnpd(t, router)
	server := net.first(t, "server")
	nodes := net.join(t, server, "home", "runner")
	connect(append([]*node{server}, nodes...))
	nodes[0].waitPath(nodes[1], "direct")
	nodes[1].waitPath(nodes[0], "direct")
}

// A node leaves no mapping on its router: not after it has stopped, not after it was killed and
// started with --no-port-mapping.
func TestRouterIsLeftClean(t *testing.T) {
	tier.CI(t)
	soak(t)
	net := newInternet(t, "5.0.0", site{name: "server"}, home) // the lab has no way out to the owner of 5.0.0.0/24
	router := net.machines["home"].router
	router.Nft(t, "", "delete", "table", "ip", "lab")
	net.lab.Miniupnpd(t, router)
	n := net.join(t, net.first(t, "server"), "home")[0]
	awaitMappings := func(want int) {
		t.Helper()
		eventually.NoError(n.t, fmt.Sprintf("the router has %d mappings", want), func() error {
			if got := strings.Count(router.Nft(t, "", "list", "table", "inet", "filter"), "dnat"); got != want {
				return fmt.Errorf("it has %d", got)
			}
			return nil
		})
	}
	awaitMappings(1)
	n.down()
	awaitMappings(0)

	n.start("up", "--foreground")
	n.waitReady()
	awaitMappings(1)
	eventually.NoError(n.t, "the mapping is saved", func() error {
		_, err := os.Stat(filepath.Join(n.status().StateDir, "discovery", "portmap.json"))
		return err
	})
	n.kill()
	n.start("up", "--foreground", "--no-port-mapping")
	n.waitReady()
	awaitMappings(0)
}

// A laptop moves from a home to a phone's network. Its connections go on.
func TestLaptopLeavesHome(t *testing.T) {
	tier.CI(t)
	soak(t)
	net := newInternet(t, "198.51.100", site{name: "server"}, home, runner)
	server := net.first(t, "server")
	agents := connect(append([]*node{server}, net.join(t, server, "home")...))
	for i, addr := range agents[0].addrs() {
		a := agents[1]
		if i == 1 {
			a, addr = agents[0], agents[1].addrs()[1]
		}
		a.open(addr)
		a.mustAsk(nil, "exchange")
	}
	laptop := net.machines["home"].host
	laptop.Down("eth0")
	net.lab.Veth(1500, lab.End{Host: laptop, Name: "wlan0", Addrs: []string{"10.9.0.2/24"}},
		lab.End{Host: net.machines["runner"].router, Name: "wlan", Addrs: []string{"10.9.0.1/24"}})
	laptop.Route("0.0.0.0/0", "wlan0", netip.MustParseAddr("10.9.0.1"))
	began := time.Now()
	for _, a := range agents {
		eventually.NoError(a.node.t, "the connection of "+a.node.name+" goes on", func() error { return a.ask(nil, "exchange") })
	}
	t.Logf("the connections go on after %v", time.Since(began).Round(time.Millisecond))
}

// Two of a service's five nodes die at once. A client behind NAT must not take their silence for a changing path, and wait.
func TestBackendsDieBehindNAT(t *testing.T) {
	tier.CI(t)
	soak(t)
	net := newInternet(t, "198.51.100", site{name: "server"}, home, site{name: "b"}, site{name: "c"}, site{name: "d"})
	server := net.first(t, "server")
	nodes := append([]*node{server}, net.join(t, server, "home", "b", "c", "d")...)
	client := connect(nodes)[1]
	nodes[3].kill()
	nodes[4].kill()
	var slowest time.Duration
	for range 50 {
		var got fetched
		slowest = max(slowest, timed(func() { client.mustAsk(&got, "fetch", "http://web/", "1", "1") }))
		if got.Failed > 0 {
			t.Errorf("a request fails: %+v", got)
		}
	}
	// One request can meet both dead backends, for about a second each.
	if t.Logf("slowest request: %v", slowest); slowest > 2500*time.Millisecond {
		t.Error("that is too slow")
	}
}
