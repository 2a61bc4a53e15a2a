package e2e

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// narrow makes a host drop arriving UDP packets above a size, and all fragments, without any ICMP.
// The senders' interfaces must be like network cards, which send no super-packets.
func narrow(t *testing.T, host *lab.Host, mtu int) {
	t.Helper()
	rules := fmt.Sprintf("meta l4proto udp ip length > %d drop; ip frag-off & 0x3fff != 0 drop;", mtu)
	host.Nft(t, `table netdev narrow { chain in { type filter hook ingress device eth0 priority 0; `+rules+` }; }`, "-f", "-")
}

// exchangeLarge checks that bulk data and large datagrams reach another sandbox on both networks.
func (s *sandbox) exchangeLarge(to *sandbox) {
	s.node.t.Helper()
	for _, addr := range to.addrs() {
		eventually.NoError(s.node.t, "bulk data reaches "+addr, func() error { return s.ask(nil, "send", addr, strconv.Itoa(1<<20)) })
		for _, size := range []string{"1390", "4000"} {
			eventually.NoError(s.node.t, "datagrams of "+size+" bytes return from "+addr, func() error {
				var back int
				if err := s.ask(&back, "udp", addr, "3", size); err != nil || back < 3 {
					return fmt.Errorf("%d of 3; %w", back, err)
				}
				return nil
			})
		}
	}
}

// Between two servers the path narrows without ICMP, and then a firewall closes the data port.
func TestPathBetweenServers(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	net := newInternet(t, "198.51.100", site{name: "server"}, site{name: "worker"})
	for _, m := range net.machines {
		m.host.LikeCard("eth0")
	}
	server := net.first(t, "server")
	worker := net.join(t, server, "worker")[0]
	a := server.startAgent("--network", "plain", "--network", "sealed")
	b := worker.startAgent("--network", "plain", "--network", "sealed")
	a.exchangeLarge(b)

	narrow(t, server.host, 1280)
	narrow(t, worker.host, 1280)
	a.exchangeLarge(b)
	if path := server.pathTo(worker); path != "" {
		t.Errorf("packets on the narrow path go %q, want plain VXLAN", path)
	}

	worker.host.Nft(t, "table inet wall { chain in { type filter hook input priority 0; udp dport 4789 drop; }; }", "-f", "-")
	a.exchangeLarge(b)
	worker.host.Nft(t, "", "delete", "table", "inet", "wall")
	eventually.NoError(server.t, "the detour ends", func() error {
		if err := a.ask(nil, "send", b.addr(), "1"); err != nil || server.pathTo(worker) != "" {
			return fmt.Errorf("packets go %q; %w", server.pathTo(worker), err)
		}
		return nil
	})
	checkStatus(t, server)
	checkStatus(t, worker)
}

// After their sessions have expired two homes send no datagrams, and their first exchange is quick.
func TestPathsRest(t *testing.T) {
	tier.CI(t)
	soak(t)
	other := site{name: "other", lan: "192.168.1"}
	net := newInternet(t, "198.51.100", site{name: "server"}, home, other)
	server := net.first(t, "server")
	nodes := net.join(t, server, "home", "other")
	a := nodes[0].startAgent("--network", "plain", "--network", "sealed")
	b := nodes[1].startAgent("--network", "plain", "--network", "sealed")
	a.exchangeLarge(b)
	time.Sleep(40 * time.Second)
	router := net.machines["home"].router
	router.Nft(t, "table ip count { counter datagrams {}; chain c { type filter hook forward priority 0; meta l4proto udp counter name datagrams; }; }", "-f", "-")
	time.Sleep(160 * time.Second)
	if out := router.Nft(t, "", "list", "counters", "ip"); !strings.Contains(out, "packets 0 ") {
		t.Errorf("datagrams of an idle node:\n%s", out)
	}
	for _, addr := range b.addrs() {
		began := time.Now()
		a.mustAsk(nil, "send", addr, "1")
		if took := time.Since(began); took > 900*time.Millisecond {
			t.Errorf("the first exchange with %s takes %v: its SYN was lost", addr, took)
		}
	}
	nodes[0].waitPath(nodes[1], "direct")
}

// Nodes of the previous release go on with nodes whose paths rest: as the relay, and behind NAT.
func TestPathsWithEarlierRelease(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	earlier := newestRelease(t)
	net := newInternet(t, "198.51.100", site{name: "server"}, site{name: "old", lan: "192.168.1"}, home, runner, site{name: "public"})
	server := newNode(t, net.machines["server"].host, "server", net.machines["server"].public).upInBackground(earlier)
	server.must("network", "create", "--attachable", "--subnet", "10.10.0.0/16", "plain")
	server.must("network", "create", "--attachable", "--subnet", "10.20.0.0/16", "--opt", "encrypted", "sealed")
	old := newNode(t, net.machines["old"].host, "old", "")
	old.exe = earlier
	old.byOwner(earlier, "up", "--hostname", "old", "--join", server.token("worker"), hostPort(server.addr, 2377))
	t.Cleanup(old.killByPID)
	nodes := append([]*node{server, old}, net.join(t, server, "home", "runner", "public")...)
	agents := connect(nodes)
	time.Sleep(30 * time.Second) // the paths rest
	for i, a := range agents {
		for _, b := range agents[i+1:] {
			b.exchangeLarge(a)
		}
	}
	nodes[1].waitPath(nodes[2], "direct")
	nodes[2].waitPath(nodes[1], "direct")
}
