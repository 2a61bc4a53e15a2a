package e2e

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// loadTools gives a node the image "tools", with programs of this machine. Its containers serve HTTP on port 80.
func (n *node) loadTools(programs ...string) {
	n.t.Helper()
	n.must("image", "load", "-i", saveTools(n.t, programs...))
}

// saveTools returns an archive with the image of loadTools.
func saveTools(t *testing.T, programs ...string) string {
	t.Helper()
	l := newLayer(t)
	for _, name := range append(programs, "sh", "busybox", "curl") {
		lab.Program(t, name)
		l.programs(name)
	}
	l.text("etc/passwd", "root:x:0:0::/:/bin/sh\ntcpdump:x:77:77::/:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n", 0o644)
	l.text("etc/group", "root:x:0:\nnogroup:x:65534:\n", 0o644)
	l.text("www/index.html", "served\n", 0o644)
	l.text("www/large", strings.Repeat("0123456789", 100_000), 0o644)
	path := filepath.Join(t.TempDir(), "tools.tar")
	l.save(path, runtime.GOARCH, map[string]v1.Config{"tools:latest": {
		Cmd: []string{"busybox", "httpd", "-f", "-h", "/www"}, Env: []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin"}, StopSignal: "SIGKILL",
	}})
	return path
}

// runTools starts a container of "tools" on network "net", and returns its address.
func (n *node) runTools(name string, args ...string) string {
	n.t.Helper()
	n.must(slices.Concat([]string{"container", "run", "-d", "--name", name, "--network", "net"}, args, []string{"tools"})...)
	return n.must("inspect", "-f", "{{.NetworkSettings.Networks.net.IPAddress}}", name)
}

// waitScript repeats a script in a container until its output matches a pattern.
func (n *node) waitScript(container, script, pattern string) {
	n.t.Helper()
	eventually.NoError(n.t, fmt.Sprintf("%s: %s prints %q", container, script, pattern), func() error {
		if r := n.run("exec", container, "sh", "-c", script); !regexp.MustCompile("(?s)" + pattern).MatchString(r.stdout + r.stderr) {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
}

const fetchPage = "curl -sS -m 5 "

// TestContainerInterfaces: containers have Ethernet and raw sockets, and with NET_ADMIN their own network, but no more.
func TestContainerInterfaces(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	const far4, far6 = "198.51.100.2", "2001:db8:1::2"
	l := lab.New(t)
	machine, router, far := l.Host("machine"), l.Host("router"), l.Host("far")
	l.Veth(1500, lab.End{Host: machine, Name: "ens3", Addrs: []string{machine4 + "/24", machine6 + "/64"}},
		lab.End{Host: router, Name: "lan", Addrs: []string{outside4 + "/24", outside6 + "/64"}})
	l.Veth(1500, lab.End{Host: far, Name: "ens3", Addrs: []string{far4 + "/24", far6 + "/64"}},
		lab.End{Host: router, Name: "wan", Addrs: []string{"198.51.100.1/24", "2001:db8:1::1/64"}})
	machine.Route("0.0.0.0/0", "ens3", netip.MustParseAddr(outside4))
	machine.Route("::/0", "ens3", netip.MustParseAddr(outside6))
	far.Route("0.0.0.0/0", "ens3", netip.MustParseAddr("198.51.100.1"))
	far.Route("::/0", "ens3", netip.MustParseAddr("2001:db8:1::1"))
	router.Sysctl("net/ipv4/ip_forward", "1")
	router.Sysctl("net/ipv6/conf/all/forwarding", "1")
	machine.Sysctl("net/ipv4/ping_group_range", "0 0")
	n := newNode(t, machine, "n1", machine4).up()
	n.loadTools("ip", "tc", "nft", "tcpdump")
	n.must("network", "create", "--attachable", "--subnet", "10.10.0.0/24", "net")
	plain := n.runTools("plain", "--mac-address", "02:00:00:00:00:01", "-p", "8080:80")
	n.runTools("admin", "--cap-add", "NET_ADMIN", "--device", "/dev/net/tun", "--label", "ovnd.egress="+outside4+":all")

	n.runSubtests(
		subtest{"interfaces", func(_ *testing.T, n *node) {
			n.waitScript("plain", "ip addr show eth0", `BROADCAST,MULTICAST,UP.* state UP .*link/ether 02:00:00:00:00:01 .*/24 brd 10.10.0.255 `)
			n.waitScript("admin", "busybox arping -c 1 -w 5 -I eth0 "+plain, `reply from .*\[0?2:0+:0+:0+:0+:0?1\]`)
			n.waitScript("plain", fetchPage+"10.10.0.99", "Could ?n.t connect|No route to host")
			n.waitScript("plain", "ip route add 10.99.0.0/24 dev eth0; busybox ls /dev/net", "not permitted.*No such file")
		}},
		subtest{"raw sockets", func(t *testing.T, n *node) {
			n.waitScript("plain", "busybox ping -c 3 admin & busybox timeout 9 tcpdump -nc 2 -i eth0 icmp", "echo reply")
			for _, probes := range []string{"", "-I "} {
				n.waitScript("plain", "busybox traceroute -n -q 1 -m 4 -w 3 "+probes+far4, `1 +172\.18\.0\.1 .*2 +`+outside4+` .*3 +`+far4)
			}
			n.waitScript("plain", "busybox traceroute6 -n -q 1 -m 4 -w 3 "+far6, `1 +fd6f:.*2 +`+outside6+` .*3 +`+far6)
			n.waitScript("plain", "busybox ping -c 1 -W 5 "+far6, "1 packets received")
			if r := n.run("container", "run", "--rm", "--cap-drop", "NET_RAW", "tools", "busybox", "arping", "-c", "1", "-I", "eth0", plain); !strings.Contains(r.stderr, "not permitted") {
				t.Errorf("without NET_RAW: %+v", r)
			}
		}},
		subtest{"another user", func(t *testing.T, n *node) {
			n.runTools("user", "--user", "nobody")
			n.waitScript("user", "busybox wc -c /proc/1/environ; tcpdump -i eth0", `\d /proc/1/environ.*not permitted`)
			n.waitSucceeds("exec", "--user", "root", "user", "busybox", "ping", "-c", "1", "-W", "5", plain)
		}},
		subtest{"own network", testOwnNetwork},
		subtest{"sidecar's firewall", testSidecarFirewall},
		subtest{"no gain", func(t *testing.T, n *node) { testNetAdminGainsNothing(t, n, far4) }},
	)
}

// testOwnNetwork: a stateful firewall, tc, and a tunnel to a service's task with cap_add.
func testOwnNetwork(_ *testing.T, n *node) {
	n.must("exec", "admin", "sh", "-ec", `nft flush ruleset; nft add table inet f
		nft 'add chain inet f in { type filter hook input priority 0; policy drop; ct state established accept; iif lo accept; udp dport 4789 accept; }'
		tc qdisc add dev eth0 root tbf rate 1gbit burst 1m latency 1s; ip tuntap add tun0 mode tun`)
	n.waitScript("admin", fetchPage+"plain", "served")

	n.serve("vpn", "--network", "net", "--cap-add", "NET_ADMIN", "tools")
	const tunnel = `ip link add vpn0 type vxlan id 7 dstport 4789 udpcsum remote %s; ip addr add 10.77.0.%d/24 dev vpn0; ip link set vpn0 mtu 1400 up`
	n.must("exec", "vpn.1", "sh", "-ec", fmt.Sprintf(tunnel, n.addrOfEth0("admin"), 1))
	n.must("exec", "admin", "sh", "-ec", fmt.Sprintf(tunnel, n.addrOfEth0("vpn.1"), 2))
	n.waitScript("admin", fetchPage+"10.77.0.1/large | busybox wc -c", "1000000")

	n.must("exec", "vpn.1", "sh", "-ec", "ip link set eth0 down; ip link set eth0 address 02:00:00:00:00:02 mtu 1200 up")
	n.waitScript("admin", fetchPage+"tasks.vpn/large | busybox wc -c", "1000000")
}

func (n *node) addrOfEth0(container string) string {
	n.t.Helper()
	return regexp.MustCompile(`10\.10\.0\.\d+`).FindString(n.must("exec", container, "ip", "addr", "show", "eth0"))
}

// testSidecarFirewall: the rules of a container that joins another's network hold for published ports, which would otherwise
// arrive on the loopback.
func testSidecarFirewall(t *testing.T, n *node) {
	published := func() result { return n.program(nil, "curl", "-sS", "-m", "20", "--noproxy", "*", "127.0.0.1:8080") }
	if r := published(); r.stdout != "served\n" {
		t.Fatalf("before: %+v", r)
	}
	n.must("container", "run", "--rm", "--network", "container:plain", "--cap-add", "NET_ADMIN", "tools", "sh", "-ec", `nft add table inet f
		nft 'add chain inet f in { type filter hook input priority 0; iif eth1 ct state new counter; }'`)
	if r := published(); r.stdout != "served\n" {
		t.Errorf("afterwards: %+v", r)
	}
	if rules := n.must("container", "run", "--rm", "--network", "container:plain", "--cap-add", "NET_ADMIN", "tools", "nft", "list", "table", "inet", "f"); !strings.Contains(rules, "counter packets 1 ") {
		t.Errorf("the firewall has not seen one new connection:\n%s", rules)
	}
}

// testNetAdminGainsNothing: with another's address and forged ARP a container passes neither rules nor its list of hosts.
func testNetAdminGainsNothing(t *testing.T, n *node, forbidden string) {
	n.serve("db", "--network", "net", "--label", "ovnd.allow.80=vpn", "tools")
	db, allowed := n.addrOfEth0("db.1"), n.addrOfEth0("vpn.1")
	n.waitScript("vpn.1", fetchPage+db, "served")
	n.waitScript("admin", "busybox ping -c 1 -W 5 "+outside4, "1 packets received")
	n.must("exec", "admin", "sh", "-ec", fmt.Sprintf(`nft flush ruleset; ip addr add %s/32 dev eth0; ip addr add 172.18.0.2/32 dev eth1
		busybox arping -U -c 1 -I eth0 %[1]s || :; busybox arping -c 1 -w 5 -s %[1]s -I eth0 %s || :`, allowed, db))
	for _, attempt := range []string{
		"curl -m 1 " + db, "curl -m 1 --interface " + allowed + " " + db,
		"busybox ping -c 1 -W 1 " + forbidden, "busybox ping -c 1 -W 1 -I 172.18.0.2 " + forbidden,
	} {
		if r := n.run("exec", "admin", "sh", "-c", attempt); r.code == 0 {
			t.Errorf("%s: %+v", attempt, r)
		}
	}
	n.waitMentions("spoofed_source", "status")
	n.must("exec", "admin", "sh", "-ec", "ip link del eth0; ip link del eth1")
	n.waitScript("vpn.1", fetchPage+db, "served")
	n.must("container", "rm", "-f", "admin")
}

// TestUpgradeInterfaces runs Redis and nginx across upgrades. Containers keep their devices and connections, and reach those
// that have Ethernet.
func TestUpgradeInterfaces(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	t.Run("release", func(t *testing.T) { upgradeInterfaces(t, newestRelease(t), (*node).upgrade, "link/ether") })
	t.Run("0.6", func(t *testing.T) {
		tier.Soak(t)
		upgradeInterfaces(t, earlierProgram(t, "2993e20d"), (*node).upgradeStepwise, "POINTOPOINT")
	})
}

// upgradeInterfaces starts with a program whose containers have a kind of device, as `ip link` names it.
func upgradeInterfaces(t *testing.T, earlier string, upgrade func(*node), device string) {
	hosts, addrs := oneMachine(t)
	n := newNode(t, hosts[0], "n1", addrs[0]).upInBackground(earlier)
	n.loadTools("ip", "nginx", "redis-server", "redis-cli")
	n.must("network", "create", "--attachable", "--subnet", "10.10.0.0/24", "net")
	n.must("network", "create", "--attachable", "later")
	conf := readableFile(t, "nginx.conf", `daemon off; pid /pid; error_log stderr; events {} http { access_log off; server { root /www; }
		client_body_temp_path /a; proxy_temp_path /b; fastcgi_temp_path /c; uwsgi_temp_path /d; scgi_temp_path /e; }`)
	run := func(name string, args ...string) {
		n.must(slices.Concat([]string{"container", "run", "-d", "--name", name, "--network", "net"}, args)...)
	}
	// A subscriber ends with its connection.
	subscribe := func(name string) {
		run(name, "tools", "redis-cli", "-h", "redis", "subscribe", name)
		n.waitScript("redis", "redis-cli pubsub numsub "+name, `\n1\n`)
	}
	run("redis", "tools", "redis-server", "--protected-mode", "no", "--save", "")
	run("web", "-v", conf+":/nginx.conf:ro", "tools", "nginx", "-e", "stderr", "-c", "/nginx.conf")
	n.waitScript("web", "redis-cli -h redis ping", "PONG")
	subscribe("old")

	upgrade(n)
	subscribe("new")
	n.waitScript("web", "ip link show eth0", device)
	n.waitScript("new", "ip link show eth0; "+fetchPage+"web/large | busybox wc -c", "link/ether.*1000000")
	n.must("network", "connect", "later", "old")
	n.waitScript("old", "ip link show eth2", "link/ether")
	n.must("container", "restart", "web")
	n.waitScript("web", "ip link show eth0", "link/ether")

	n.upgrade()
	for _, name := range []string{"old", "new"} {
		n.waitScript(name, fetchPage+"web/large | busybox wc -c", "1000000")
		n.waitScript("web", "redis-cli -h redis publish "+name+" still-there", "^1\n")
		n.waitMentions("still-there", "logs", name)
	}
}
