package e2e

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// nodeWithOutside returns a node that does not run yet. Its machine has both families, and so has the one outside, which
// runs an agent.
func nodeWithOutside(t *testing.T) (n *node, outside *sandbox) {
	machine, outside := machineAndOutside(t)
	machine.Addr("ens3", machine6+"/64")
	machine.Sysctl("net/ipv4/ping_group_range", "0 0")
	return newNode(t, machine, "n1", machine4), outside
}

// serveClientAddr makes port 80 of a host answer HTTP with the client's address, and echo UDP.
func serveClientAddr(t *testing.T, h *lab.Host) {
	t.Helper()
	var l net.Listener
	var udp net.PacketConn
	err := h.Do(func() (err error) {
		if l, err = net.Listen("tcp", ":80"); err == nil {
			udp, err = net.ListenPacket("udp", ":80")
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = l.Close(), udp.Close() })
	go http.Serve(l, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { fmt.Fprintln(w, "client", r.RemoteAddr) }))
	go func() {
		for b := make([]byte, 1<<16); ; {
			size, from, err := udp.ReadFrom(b)
			if err != nil {
				return
			}
			udp.WriteTo(b[:size], from)
		}
	}()
}

// addrsPage is a script that gives a container of "tools" a page with both addresses of the request's connection.
const addrsPage = `busybox mkdir -p /www/cgi-bin; printf '#!/usr/bin/sh\necho; ss -Htn "dport = :$REMOTE_PORT"' >/www/cgi-bin/addrs
busybox chmod +x /www/cgi-bin/addrs`

// runOn starts a container of "tools". args begins with its network.
func (n *node) runOn(name, args string) {
	n.t.Helper()
	n.must(strings.Fields("container run -d --name " + name + " --network " + args + " tools")...)
}

func (n *node) createBridge(args string) {
	n.t.Helper()
	n.must(strings.Fields("network create -d bridge " + args)...)
}

// script runs a script in a container, which has to succeed.
func (n *node) script(container, script string) string {
	n.t.Helper()
	return n.must("exec", container, "sh", "-ec", script)
}

// wantFailure runs a script in a container, which must not succeed.
func (n *node) wantFailure(container, script string) {
	n.t.Helper()
	if r := n.run("exec", container, "sh", "-c", script); r.code == 0 {
		n.t.Errorf("%s: %s succeeds: %+v", container, script, r)
	}
}

// waitURL waits until the page at a URL matches a pattern, for a program on the node's machine.
func (n *node) waitURL(url, pattern string) {
	n.t.Helper()
	eventually.NoError(n.t, url+" has "+pattern, func() error {
		if r := n.program(nil, "curl", "-sS", "-m", "5", "--noproxy", "*", url); !regexp.MustCompile(pattern).MatchString(r.stdout) {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
}

// TestBridges has the interfaces of containers on bridges, and routers between these.
func TestBridges(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	testBridges(t)
}

func TestBridgesWithoutTUN(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	testBridges(t, "--tun", "never")
}

func testBridges(t *testing.T, args ...string) {
	n, outside := nodeWithOutside(t)
	n.up(args...).loadTools("socat", "ip", "ss", "nft", "bash")
	serveClientAddr(t, n.host)
	serveClientAddr(t, outside.node.host)
	n.createBridge("--subnet 172.18.0.0/16 --gateway 172.18.0.254 -o com.docker.network.driver.mtu=1300 net") // as the gateway bridge
	n.createBridge("--ipv6 --subnet 172.28.1.0/24 --subnet fd00:1::/64 wan")
	n.createBridge("--internal --ipv6 --subnet 172.28.2.0/24 --subnet fd00:2::/64 lan")
	n.runOn("web", "net --ip 172.18.0.1 -p 8080:80 --add-host machine:host-gateway")
	n.runOn("admin", "net --ip 172.18.0.2 -p 8081:80 --cap-add NET_ADMIN")
	n.runSubtests(
		subtest{"one interface", testOneInterface},
		subtest{"published ports", func(t *testing.T, n *node) { testPublishedAtOwnAddr(n, outside.node.of(t)) }},
		subtest{"default route", testDefaultRouteMoves},
		subtest{"router", testRouter},
		subtest{"overlays", testOverlayLeadsOut},
	)
	checkStatus(t, n)
}

const fetchOutside = fetchPage + outside4 + " [" + outside6 + "]"

// bothFamilies matches the output of fetchOutside.
const bothFamilies = `client ` + machine4 + `.*client \[` + machine6

func testOneInterface(_ *testing.T, n *node) {
	n.waitScript("web", "ip -o -4 addr show scope global", `^\d+: eth0 +inet 172.18.0.1/16 [^\n]*\n$`)
	n.waitScript("web", "ip route", `^default via 172.18.0.254 dev eth0 \n172.18.0.0/16 dev eth0 [^\n]*\n$`)
	n.waitPrints("172.18.0.254", "inspect", "-f", "{{.NetworkSettings.Networks.net.Gateway}}", "web")
	n.waitScript("web", fetchOutside, bothFamilies)
	n.waitScript("web", fetchPage+"admin [fd6f:766e:6400::ac12:2] machine 172.18.0.254", "served\nserved\nclient .*client ")
	for _, host := range []string{"172.18.0.254", outside4, outside6} {
		n.waitScript("web", "busybox ping -c 1 -W 5 "+host, "1 packets received")
	}
	n.waitScript("web", "busybox traceroute -n -q 1 -m 2 -w 3 "+outside4, `1 +172\.18\.0\.254 .*2 +`+outside4)
	n.waitMentions(outside4, "flows", "--from", "web")

	// An address of its own leads out too, also with datagrams that are larger than the MTU.
	n.script("admin", "ip addr add 172.18.9.9/16 dev eth0; ip route add "+outside4+" via 172.18.0.254 src 172.18.9.9")
	for _, host := range []string{outside4, outside6} {
		n.waitScript("admin", `bash -c 'exec 3<>/dev/udp/`+host+`/80; busybox dd if=/www/large bs=5000 count=1 >&3
			busybox timeout 3 busybox dd bs=9000 count=1 <&3 | busybox wc -c'`, `^5000\n`)
	}
	n.waitScript("admin", fetchOutside+"; busybox ping -c 1 -W 5 "+outside4, bothFamilies+".*1 packets received")

	n.must("up", "--no-ipv6")
	n.waitScript("web", "ip -6 addr show scope global; "+fetchOutside, `^client [^\n]*\ncurl: `)
	n.must("up", "--ipv6")
	n.waitScript("web", fetchOutside, bothFamilies)
	if s := n.status(); hasWarningCode(s, types.WarnUnsupportedTraffic) {
		n.t.Errorf("ordinary traffic causes a warning: %v", s.Warnings)
	}
}

// testPublishedAtOwnAddr: web is reached by the kernel, and admin by packets.
func testPublishedAtOwnAddr(n, outside *node) {
	for i, name := range []string{"web", "admin"} {
		n.script(name, addrsPage)
		page, own := fmt.Sprintf(":%d/cgi-bin/addrs", 8080+i), fmt.Sprintf(`172\.18\.0\.%d]?:80 .*`, 1+i)
		n.waitURL("127.0.0.1"+page, own+"172.18.0.254]?:")
		outside.waitURL(machine4+page, own+outside4)
		outside.waitURL("["+machine6+"]"+page, fmt.Sprintf("ac12:%d]:80 .*%s", 1+i, outside6))
	}
}

// holdConnection opens a connection to the outside in a container. After a line of input it sends a request.
func (n *node) holdConnection(container string) *sandbox {
	n.t.Helper()
	s := n.attend(n.command(context.Background(), "exec", "-i", container, "bash", "-c",
		`exec 3<>/dev/tcp/`+outside4+`/80; echo open; busybox dd <&3 & read; printf 'GET / HTTP/1.0\r\n\r\n' >&3; wait`))
	s.waitOutput("open")
	return s
}

func testDefaultRouteMoves(_ *testing.T, n *node) {
	const defaultRoute = "ip route show default; " + fetchOutside
	held := n.holdConnection("web")
	n.must("network", "connect", "lan", "web")
	n.waitScript("web", defaultRoute, "^default via 172.18.0.254 dev eth0 \n"+bothFamilies)
	n.must("network", "connect", "wan", "web") // it would come first at a start, because it has IPv6
	n.waitScript("web", defaultRoute, "^default via 172.18.0.254 dev eth0 \n"+bothFamilies)
	n.must("network", "disconnect", "wan", "web")
	n.must("network", "connect", "--gw-priority", "1", "--ip", "172.28.1.9", "--ip6", "fd00:1::9", "wan", "web")
	n.waitScript("web", defaultRoute, "^default via 172.28.1.1 dev eth2 \n"+bothFamilies)
	n.waitScript("web", "ip addr show eth2", "inet 172.28.1.9/24 .*inet6 fe80::42:acff:fe1c:109/64")
	n.waitURL("127.0.0.1:8080/cgi-bin/addrs", "172.28.1.9]?:80 .*172.28.1.1]?:")
	fmt.Fprintln(held.stdin)
	held.waitOutput("client ")

	held = n.holdConnection("web")
	n.must("fault", "web", outside4, "--reset", "--", "true")
	held.waitOutput("reset by peer")

	held = n.holdConnection("web")
	n.createBridge("--internal --subnet 192.0.2.0/24 shadow") // hides the host outside
	n.must("network", "connect", "shadow", "web")
	held.waitOutput("reset by peer")
	n.must("network", "disconnect", "shadow", "web")
	n.must("network", "rm", "shadow")

	n.must("network", "disconnect", "wan", "web")
	n.waitScript("web", defaultRoute, "^default via 172.18.0.254 dev eth0 \n"+bothFamilies)
	n.must("network", "disconnect", "net", "web")
	n.waitScript("web", defaultRoute, "^curl: ")
	n.must("network", "connect", "net", "web")
	n.waitScript("web", defaultRoute, "^default via 172.18.0.254 dev eth0 \n"+bothFamilies)
}

const masquerade = `nft 'add table ip t; add chain ip t c { type nat hook postrouting priority 100; oifname eth0 masquerade; }'`

func testRouter(_ *testing.T, n *node) {
	n.runOn("router", "wan --ip 172.28.1.2 --ip6 fd00:1::2 --cap-add NET_ADMIN --sysctl net.ipv6.conf.all.forwarding=1")
	n.must("network", "connect", "--ip", "172.28.2.254", "--ip6", "fd00:2::fe", "lan", "router")
	n.runOn("server", "wan --ip 172.28.1.3 --ip6 fd00:1::3 --cap-add NET_ADMIN")
	n.script("server", "ip route add 172.28.2.0/24 via 172.28.1.2; ip route add fd00:2::/64 via fd00:1::2")
	n.runOn("client", "lan --cap-add NET_ADMIN")
	n.must("network", "connect", "net", "client")
	n.runOn("listed", "lan --cap-add NET_ADMIN --label ovnd.egress=192.0.2.99")
	for _, name := range []string{"client", "listed"} {
		n.script(name, "ip route replace default via 172.28.2.254; ip route add fd00:1::/64 via fd00:2::fe")
		n.waitScript(name, fetchPage+"172.28.1.3/large [fd00:1::3]/large | busybox wc -c", "2000000")
	}
	n.waitMentions("router", "flows", "--from", "client")

	const pingOutside = "busybox ping -c 3 -i 0.1 -W 1 " + outside4
	n.wantFailure("client", pingOutside)
	n.waitMentions("Packets of router are dropped on network wan: it sends to the gateway from 172.28.2.", "status")
	n.script("router", masquerade)
	n.waitScript("client", fetchPage+outside4, "client ")
	n.wantFailure("listed", pingOutside)
	n.waitMentions("Packets of listed are dropped on network lan: it has a list", "status")

	for _, c := range []struct{ fault, script, want string }{
		{"client router --delay 100ms", "busybox ping -c 1 -W 9 172.28.1.3", `time=([1-9]\d\d+)\.`},
		{"router server --cut", "curl -sS -m 1 [fd00:1::3]", "timed out|Timeout"},
		{"router server:80 --reset", fetchPage + "[fd00:1::3]", `\(7\)`},
		{"client " + outside4 + " --reset", fetchPage + outside4, `\(7\)`},
	} {
		fault := n.startFault(strings.Fields(c.fault)...)
		n.waitScript("client", c.script, c.want)
		fault.terminate()
	}
}

func testOverlayLeadsOut(_ *testing.T, n *node) {
	n.must("network", "create", "--attachable", "--subnet", "10.10.0.0/24", "usual")
	n.must("network", "create", "--attachable", "--subnet", "10.20.0.0/24", "--opt", "ovnd.default-route=true", "direct")
	n.serve("app", "--network", "direct", "-p", "8082:80", "tools")
	n.waitScript("app.1", "ip route show default; "+fetchOutside, "^default via 10.20.0.1 dev eth0 \n"+bothFamilies)
	n.waitURL("127.0.0.1:8082", "served")
	if n.status().TUN.Sandboxes {
		n.wantResult(n.run("run", "--network", "direct", "--", "sh", "-c", "ip route; "+fetchPage+"--noproxy '*' app "+outside4), 0, "default via 10.20.0.1 ", "served", "client ")
	}

	// A VIP balances only TCP and UDP. socat sends IP protocol 132, which is SCTP.
	n.runOn("sctp", "direct")
	n.waitScript("sctp", "for i in 1 2 3; do echo 0123456789ab | socat -u - IP4-SENDTO:app:132; done; echo sent", "^sent")
	n.waitMentions("which is the VIP of a service", "status")

	// The gateway bridge has a device only while that has the default route.
	const devices = "ip -o -4 addr show scope global | busybox wc -l; ip route show default; " + fetchOutside
	n.runOn("both", "usual --cap-add NET_ADMIN")
	n.must("network", "connect", "wan", "both")
	n.waitScript("both", devices, "^3\ndefault via 172.18.0.1 .*"+bothFamilies)
	n.must("network", "disconnect", "wan", "both")
	n.must("network", "connect", "--gw-priority", "1", "wan", "both")
	n.waitScript("both", devices, "^2\ndefault via 172.28.1.1 .*"+bothFamilies)
	n.runOn("peer", "usual --ip 10.10.0.200")
	n.wantFailure("both", "ip addr add 10.10.0.100/24 dev eth0; busybox ping -c 3 -i 0.1 -W 1 -I 10.10.0.100 10.10.0.200")
	n.waitMentions("Packets of both are dropped on network usual: it sends from 10.10.0.100", "status")
	n.must("network", "disconnect", "wan", "both")
	n.waitScript("both", devices, "^3\ndefault via 172.18.0.1 .*"+bothFamilies)

	n.wantResult(n.run("network", "create", "-d", "macvlan", "x"), 1, "macvlan is not supported, because only root")
	n.wantResult(n.run("network", "create", "--internal", "--opt", "ovnd.default-route=true", "x"), 1, "has no default route")
}

// Under `ovnd test` networks lead out, any subnet works, and the report names the packets that ovnd has not carried.
func TestTestCommandNetworks(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := testUser(t)
	const file = `services: {app: {image: tools, cap_add: [NET_ADMIN], deploy: {placement: {constraints: [node.hostname==node2]}}}}`
	const script = `ovnd network create -d bridge --subnet 172.18.0.0/16 net && ovnd container run -d --network net -p 8080:80 tools &&
		curl -sS -m 5 --retry 9 --retry-all-errors localhost:8080
		ovnd exec app.1 sh -c 'ip route; ip addr add 192.0.2.7 dev eth0; busybox ping -c 3 -i 0.1 -W 1 -I 192.0.2.7 192.0.2.8'; :`
	r := n.runWith(strings.NewReader(file), "test", "-c", "-", "--nodes", "2", "--load", saveTools(t, "ip"), "--", "sh", "-c", script)
	n.wantTest(r, 0, "^served", `^default via 10\.\S+ dev eth0`, `^WARNING: Packets of \S*app.1\S* are dropped .* from 192.0.2.7`)
}

// TestUpgradeBridges: containers of 0.7 keep their interfaces until they are created anew. They and new containers keep
// their ports, lists, faults and IPv6 across upgrades.
func TestUpgradeBridges(t *testing.T) {
	tier.Soak(t)
	t.Parallel()
	earlier := earlierProgram(t, "e057da1c")
	for _, tun := range []string{"auto", "never"} {
		n, outside := nodeWithOutside(t)
		serveClientAddr(t, outside.node.host)
		n.upInBackground(earlier, "--tun", tun).loadTools("ip", "redis-server", "redis-cli")
		n.createBridge("net")
		n.createBridge("another")
		const list = " --label ovnd.egress=" + outside4 + ":80,[" + outside6 + "]:80"
		n.runOn("old", "net -p 8080:80"+list)
		n.must("container", "run", "-d", "--name", "redis", "--network", "net", "tools", "redis-server", "--protected-mode", "no", "--save", "")
		n.upgradeStepwise()
		n.runOn("new", "net -p 8081:80"+list)
		check := func(devices ...string) {
			for i, name := range []string{"old", "new"} {
				n.waitScript(name, "ip route show default; redis-cli -h redis ping; "+fetchOutside, devices[i]+" \nPONG\n"+bothFamilies)
				n.wantFailure(name, "busybox nc -w 1 "+outside4+" "+fmt.Sprint(agentPort)+" </dev/null")
				outside.node.waitURL(hostPort(machine6, 8080+i), "served")
				n.waitURL(hostPort(machine4, 8080+i), "served")
				n.wantResult(n.run("fault", name, outside4, "--reset", "--", ovndPath, "exec", name, "curl", outside4), 7)
			}
		}
		check("eth1", "eth0")
		n.must("container", "restart", "old")
		n.must("network", "connect", "another", "old")
		n.must("network", "connect", "another", "new")
		n.upgrade()
		check("172.18.0.1 dev eth1", "eth0")
	}
}
