package e2e

import (
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// waitWarning waits until a node's status has a warning, and returns it.
func (n *node) waitWarning(code string) (found types.Warning) {
	n.t.Helper()
	eventually.Within(time.Minute).NoError(n.t, n.name+" warns of "+code, func() error {
		warnings := n.status().Warnings
		i := slices.IndexFunc(warnings, func(w types.Warning) bool { return w.Code == code })
		if i < 0 {
			return fmt.Errorf("it has %v", warnings)
		}
		found = warnings[i]
		return nil
	})
	return found
}

// waitHealthy waits until a node has no warnings.
func (n *node) waitHealthy() {
	n.t.Helper()
	eventually.Within(time.Minute).NoError(n.t, n.name+" has no warnings", func() error {
		s, err := n.tryStatus()
		if err == nil && len(s.Warnings) > 0 {
			return fmt.Errorf("it has %v", s.Warnings)
		}
		return err
	})
}

// waitWeb waits until the service web answers a new program of a node by its name.
func (n *node) waitWeb() {
	n.t.Helper()
	lab.Program(n.t, "curl")
	eventually.Within(time.Minute).NoError(n.t, "web answers "+n.name, func() error {
		_, err := n.try("run", "--network", "sealed", "--", "curl", "-fsS", "-m", "3", "http://web/")
		return err
	})
}

// firewall lets only answers and what the rule accepts into a host.
func firewall(t *testing.T, host *lab.Host, rule string) {
	t.Helper()
	host.Nft(t, `table inet wall { chain in { type filter hook input priority 0; policy drop;
		iifname "lo" accept; ct state established,related accept; `+rule+` }; }`, "-f", "-")
}

// A cloud server is started with plain "ovnd up", so it advertises its private address, and only the
// port of the join command leads to it. A home and a public server work all the same.
func TestOnePort(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	cloud := site{name: "cloud", lan: "172.31.0", nat: lab.NAT{Forward: []uint16{2377}, Server: netip.MustParseAddr("172.31.0.2"), TCPOnly: true}}
	net := newInternet(t, "198.51.100", cloud, site{name: "alice", lan: "192.168.1"}, site{name: "public"})
	net.machines["cloud"].public = "172.31.0.2"
	manager := net.first(t, "cloud")
	nodes := net.joinAt(t, manager, "198.51.100.1", "alice", "public")
	alice, public := nodes[0], nodes[1]
	connect([]*node{manager, alice, public})
	alice.must("status", "--wait")
	if r := alice.run("doctor"); strings.Contains(r.stdout, "fail  peer") || strings.Contains(r.stdout, "fail  health") {
		t.Errorf("doctor behind NAT:\n%s", r.stdout)
	}

	w := alice.waitWarning(types.WarnDataBlocked)
	if w.Level != types.LevelWarning || !strings.Contains(w.Cause, "UDP 4789 to cloud") {
		t.Errorf("the warning is %+v", w)
	}
	for _, args := range [][]string{{"status"}, {"doctor"}} {
		if r := alice.run(args...); !strings.Contains(r.stdout, w.Cause) {
			t.Errorf("%s lacks the warning:\n%s", args[0], r.stdout)
		}
	}
	if tier.Soaking() { // SwarmKit asks every 20 s
		eventually.Within(time.Minute).NoError(manager.t, "node ls has the warning", func() error {
			if r := manager.run("node", "ls"); !strings.Contains(r.stderr, w.Cause) {
				return errors.New(r.stderr)
			}
			return nil
		})
	}

	// A removed node is cut off from the relay, also if it never hears of its removal.
	public.down()
	alice.suspend()
	defer alice.kill()
	manager.must("node", "rm", "--force", "alice")
	eventually.Within(10*time.Second).NoError(manager.t, "the relay has no clients", func() error {
		if s := manager.status().Relay; s.Clients > 0 || s.Forwarded == 0 {
			return fmt.Errorf("%+v", s)
		}
		return nil
	})
}

// A public machine whose firewall lets nothing in is not reachable, although nothing translates its
// address. It becomes reachable when the firewall opens, and its programs go on.
func TestFirewallOpensLater(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	net := newInternet(t, "198.51.100", site{name: "server"}, site{name: "walled"})
	host := net.machines["walled"].host
	firewall(t, host, "")
	server := net.first(t, "server")
	walled := net.join(t, server, "walled")[0]
	a, b := server.startAgent("--network", "plain"), walled.startAgent("--network", "plain")
	a.open(b.addr())
	a.mustAsk(nil, "exchange")
	if !walled.status().Addresses.Roaming {
		t.Fatal("the node counts as reachable")
	}

	host.Nft(t, "", "delete", "table", "inet", "wall")
	host.Route("203.0.113.0/24", "eth0", netip.MustParseAddr("198.51.100.1")) // any change ends the backoff
	eventually.Within(time.Minute).NoError(walled.t, "the node is reachable", func() error {
		s, err := walled.tryStatus()
		if err == nil && s.Addresses.Roaming {
			return errors.New("it roams")
		}
		return err
	})
	eventually.Within(time.Minute).NoError(server.t, "the connection goes on", func() error { return a.ask(nil, "exchange") })
}

// A laptop starts without a network, says so, and connects when one comes. Then its manager moves,
// and the laptop follows once it is told where. Its process runs all the time.
func TestLaptopWithoutNetwork(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	net := newInternet(t, "198.51.100", site{name: "server"}, site{name: "laptop", lan: "192.168.1"})
	server := net.first(t, "server")
	server.serve("web", "--network", "sealed", "--constraint", "node.role==manager", "ovnd/whoami")
	laptop := net.join(t, server, "laptop")[0]
	laptop.must("status", "--wait")
	laptop.down()

	laptop.host.Flush("eth0")
	laptop.start("up", "--foreground")
	laptop.waitReady()
	before := laptop.status()
	laptop.waitWarning(types.WarnNoNetwork)
	if r := laptop.run("status", "--wait=200ms"); r.code == 0 || !strings.Contains(r.stderr, "has no network") {
		t.Errorf("status --wait without a network: %+v", r)
	}
	laptop.host.Addr("eth0", "192.168.1.7/24")
	laptop.host.Route("0.0.0.0/0", "eth0", netip.MustParseAddr("192.168.1.1"))
	laptop.waitWeb()
	laptop.waitHealthy()

	token := server.token("worker")
	server.down()
	server.host.Flush("eth0")
	server.host.Addr("eth0", "198.51.100.77/24")
	server.addr = "198.51.100.77"
	server.up()
	if w := laptop.waitWarning(types.WarnNoManager); !strings.Contains(w.Remedy, "--join") {
		t.Errorf("the warning is %+v", w)
	}
	laptop.must("up", "--join", token, "198.51.100.77")
	laptop.waitWeb()
	if after := laptop.status(); after.NodeID != before.NodeID || !after.StartedAt.Equal(before.StartedAt) {
		t.Errorf("node %s of %v is node %s of %v now", before.NodeID, before.StartedAt, after.NodeID, after.StartedAt)
	}
}

func TestClonedStateDirectory(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	net := newInternet(t, "198.51.100", site{name: "server"}, site{name: "alice", lan: "192.168.1"}, site{name: "copy", lan: "192.168.1"})
	server := net.first(t, "server")
	alice := net.join(t, server, "alice")[0]
	alice.down()
	clone := newNode(t, net.machines["copy"].host, "copy", "")
	if out, err := exec.Command("cp", "-a", alice.stateDir, clone.stateDir).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	for _, n := range []*node{alice, clone} {
		n.start("up", "--foreground")
		n.waitReady()
	}
	for _, n := range []*node{alice, clone, server} {
		n.waitWarning(types.WarnDuplicate)
	}
	clone.kill()
	alice.waitHealthy()
}

// The proxy's password expires. The node says so, and takes a new one while it runs.
func TestProxyPasswordExpires(t *testing.T) {
	tier.CI(t)
	soak(t)
	l := lab.New(t)
	server, gate, office := l.Host("server"), l.Host("gate"), l.Host("office")
	l.Veth(1500, lab.End{Host: server, Name: "wan", Addrs: []string{"198.51.100.1/24"}}, lab.End{Host: gate, Name: "wan", Addrs: []string{"198.51.100.2/24"}})
	l.Veth(1500, lab.End{Host: gate, Name: "lan", Addrs: []string{"172.16.0.1/24"}}, lab.End{Host: office, Name: "lan", Addrs: []string{"172.16.0.2/24"}})
	proxy, expired := &httpProxy{host: gate}, t.TempDir()+"/expired"
	serveHTTP(t, gate, "172.16.0.1:3128", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, err := os.Stat(expired); err == nil && r.Header.Get("Proxy-Authorization") != "Basic dTpuZXc=" {
			w.WriteHeader(http.StatusProxyAuthRequired)
			return
		}
		proxy.ServeHTTP(w, r)
	}))
	m := newNode(t, server, "server", "198.51.100.1").up()
	m.must("network", "create", "--attachable", "--opt", "encrypted", "sealed")
	m.serve("web", "--network", "sealed", "ovnd/whoami")
	n := newNode(t, office, "office", "")
	n.env = []string{"HTTPS_PROXY=http://u:old@172.16.0.1:3128"}
	n.start("up", "--foreground", "--join", m.token("worker"), "198.51.100.1:2377")
	n.waitReady()
	n.waitWeb()

	writeFile(t, expired)
	m.down()
	m.up()
	n.waitWarning(types.WarnProxyPassword)
	n.env = []string{"HTTPS_PROXY=http://u:new@172.16.0.1:3128"}
	n.must("up")
	n.waitWeb()
}

// Two managers have only their swarm ports open, and each of two homes reaches only one of them.
func TestOneManagerEach(t *testing.T) {
	tier.CI(t)
	soak(t)
	net := newInternet(t, "198.51.100", site{name: "one"}, site{name: "two"}, site{name: "alice", lan: "192.168.1", nat: lab.NAT{TCPOnly: true}}, site{name: "bob", lan: "192.168.1"})
	firewall(t, net.machines["one"].host, "ip saddr != 198.51.100.4 tcp dport 2377 accept;")
	firewall(t, net.machines["two"].host, "ip saddr != 198.51.100.3 tcp dport 2377 accept;")
	// Both managers send from port to port, which opens firewalls that accept answers.
	net.machines["one"].host.Nft(t, `table inet udp_wall { chain in { type filter hook input priority -1; ip saddr 198.51.100.2 ip protocol udp drop; }; }`, "-f", "-")
	one := net.first(t, "one")
	two := newNode(t, net.machines["two"].host, "two", "198.51.100.2").up("--join", one.token("manager"), "198.51.100.1:2377")
	connect([]*node{one, two, net.join(t, one, "alice")[0], net.join(t, two, "bob")[0]})
	one.waitWarning(types.WarnGossipBlocked)
}

// A firewall closes between two reachable workers while they exchange packets, and opens again.
func TestFirewallClosesBetweenWorkers(t *testing.T) {
	tier.CI(t)
	soak(t)
	net := newInternet(t, "198.51.100", site{name: "server"}, site{name: "east"}, site{name: "west"})
	server := net.first(t, "server")
	nodes := net.join(t, server, "east", "west")
	east, west := nodes[0], nodes[1]
	a, b := east.startAgent("--network", "plain"), west.startAgent("--network", "plain")
	a.open(b.addr())
	a.mustAsk(nil, "exchange")

	west.host.Nft(t, "table inet wall { chain in { type filter hook input priority 0; ip saddr 198.51.100.2 drop; }; }", "-f", "-")
	eventually.NoError(east.t, "the connection goes on", func() error { return a.ask(nil, "exchange") })
	west.startAgent("--network", "plain", "--name", "late")
	a.waitNames("late", 1)
	east.waitWarning(types.WarnDataBlocked)

	west.host.Nft(t, "", "delete", "table", "inet", "wall")
	eventually.Within(2*time.Minute).NoError(east.t, "the warnings end", func() error {
		if err := a.ask(nil, "exchange"); err != nil || len(east.status().Warnings) > 0 {
			return fmt.Errorf("%v, %w", east.status().Warnings, err)
		}
		return nil
	})
}
