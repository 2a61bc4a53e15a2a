package e2e

import (
	"bytes"
	"fmt"
	"net"
	"net/netip"
	"os"
	"regexp"
	"runtime"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/netutil/ip6"
	"github.com/ovnd/ovnd/lab"
)

// The addresses of a node's machine, and of the one outside.
const (
	machine4, machine6 = "192.0.2.11", "2001:db8::11"
	outside4, outside6 = "192.0.2.12", "2001:db8::12"
)

// machineAndOutside returns two hosts on one cable. Only the second has IPv6, and runs an agent.
func machineAndOutside(t *testing.T) (machine *lab.Host, outside *sandbox) {
	l := lab.New(t)
	machine, far := l.Host("machine"), l.Host("outside")
	l.Veth(1500,
		lab.End{Host: machine, Name: "ens3", Addrs: []string{machine4 + "/24"}},
		lab.End{Host: far, Name: "ens3", Addrs: []string{outside4 + "/24", outside6 + "/64"}})
	return machine, startHostAgent(newNode(t, far, "outside", outside4))
}

// wantAddrs matches the list of a sandbox's addresses with a pattern.
func (s *sandbox) wantAddrs(want string) {
	s.node.t.Helper()
	var links []link
	s.mustAsk(&links, "interfaces")
	got := ""
	for _, l := range links {
		got += " " + strings.Join(l.Addrs, " ")
	}
	if !regexp.MustCompile(want).MatchString(got) {
		s.node.t.Errorf("the sandbox has%s, want %s", got, want)
	}
}

// wantError fails the test unless a command of the agent fails with one of some texts.
func (s *sandbox) wantError(texts []string, command ...string) {
	s.node.t.Helper()
	err := s.ask(nil, command...)
	for _, text := range texts {
		if err != nil && strings.Contains(err.Error(), text) {
			return
		}
	}
	s.node.t.Errorf("%s: %v, want %q", command, err, texts)
}

// serveClientAddrs publishes the servers of clientAddrServerMain in host mode, at their own ports.
func (n *node) serveClientAddrs(args ...string) {
	n.t.Helper()
	for _, port := range []string{bothFamiliesPort, onlyIPv4Port, onlyIPv6Port} {
		for _, protocol := range []string{"tcp", "udp"} {
			args = append(args, "-p", fmt.Sprintf("mode=host,published=%s,target=%[1]s,protocol=%s", port, protocol))
		}
	}
	n.serve("edge", append(args, "--env", agentEnv+"=1", "host", testProgram(n.t), "client-addrs")...)
}

// waitSeenAs waits until the server at a port sees the agent at an address, by TCP and UDP.
func (s *sandbox) waitSeenAs(want, host, port string) {
	s.node.t.Helper()
	for _, network := range []string{"tcp", "udp"} {
		s.node.eventually(fmt.Sprintf("%s port %s of %s sees %s", network, port, host, want), func() error {
			var got string
			if err := s.ask(&got, "seen", network, net.JoinHostPort(host, port)); err != nil || got != want {
				return fmt.Errorf("it sees %q: %w", got, err)
			}
			return nil
		})
	}
}

var outsideStandIn = ip6.StandIn(netip.MustParseAddr(outside6)).String()

// TestIPv6 follows a machine that gets IPv6 while its node runs, and loses it.
func TestIPv6(t *testing.T) {
	t.Parallel()
	machine, outside := machineAndOutside(t)
	machine.Sysctl("net/ipv4/ping_group_range", "0 0")
	n := newNode(t, machine, "n1", machine4).up()
	n.must("network", "create", "--attachable", "net")
	n.startAgent("--network", "net").wantAddrs("/24 172.18.0.2/16$")

	machine.Addr("ens3", machine6+"/64")
	job := n.startAgent("--network", "net", "--name", "job")
	job.mustAsk(nil, "send", outside6, "3000000")
	// With a /24 glibc would sort the addresses of a dnsrr service.
	job.wantAddrs("/32 172.18.0.3/16 fd6f:766e:6400::ac12:3/112")
	job.background("udp", outside6, "3", "20000")(t, 3)
	job.mustAsk(nil, "ping6", outside6)
	n.waitFlows([]string{"container:job " + outside6 + " 7000 ok 1 3000032", "container:job " + outside6 + " 7000 ok 1 120000"}, "--from", "job")

	n.serveClientAddrs("--network", "net")
	outside.waitSeenAs(outside6, machine6, bothFamiliesPort)
	outside.waitSeenAs(outside6, machine6, onlyIPv6Port)
	outside.waitSeenAs(outsideStandIn, machine6, onlyIPv4Port)
	outside.waitSeenAs(outside4, machine4, bothFamiliesPort)

	const edge = "fd6f:766e:6400::ac12:4"
	job.wantError([]string{"permission denied"}, "seen", "tcp", "["+edge+"]:"+bothFamiliesPort)
	job.mustAsk(nil, "sendfrom", edge, outside6)
	n.waitMentions("spoofed", "status")

	n.must("network", "create", "--attachable", "--internal", "--subnet", "10.20.0.0/24", "closed")
	n.startAgent("--network", "closed").wantError([]string{"unreachable"}, "dial", withPort(outside6, agentPort))
	testIPv6ByConnect(n)

	n.must("service", "update", "-q", "--sysctl-add", "net.ipv6.conf.all.disable_ipv6=1", "edge")
	outside.waitSeenAs(outsideStandIn, machine6, bothFamiliesPort)

	machine.Sysctl("net/ipv6/conf/ens3/disable_ipv6", "1")
	for _, network := range []string{"udp", "tcp"} {
		job.wantError([]string{"unreachable", "refused"}, "seen", network, withPort(outside6, agentPort))
	}
	n.startAgent("--network", "net").wantAddrs("/16$")
}

// testIPv6ByConnect: a running container gets IPv6 with its first open network. Its earlier address becomes a /32,
// which has no broadcast address, and keeps the route to its subnet.
func testIPv6ByConnect(n *node) {
	n.must("image", "load", "-i", saveImage(n.t, "team/app:1", runtime.GOARCH))
	n.must("container", "run", "-d", "--name", "late", "--network", "closed", "team/app:1")
	n.must("network", "connect", "net", "late")
	n.must("check", "late", withPort(outside6, agentPort))
	routes, err := os.ReadFile("/proc/" + n.must("inspect", "-f", "{{.State.Pid}}", "late") + "/net/fib_trie")
	if !regexp.MustCompile(`10\.20\.0\.0\s+/24 link UNICAST`).Match(routes) || bytes.Contains(routes, []byte("10.20.0.255")) {
		n.t.Errorf("the container's routes: %v\n%s", err, routes)
	}
}

// TestUpgradeToIPv6: a task from before IPv6 keeps working, and one with IPv6 keeps that. Later programs
// stand for the old one with --no-ipv6.
func TestUpgradeToIPv6(t *testing.T) {
	t.Parallel()
	fromEarlier(t, fifthRelease, func(t *testing.T, earlier string) {
		machine, outside := machineAndOutside(t)
		machine.Addr("ens3", machine6+"/64")
		n := newNode(t, machine, "n1", machine4)
		var off []string
		if !strings.HasSuffix(earlier, fifthRelease) {
			off = []string{"--no-ipv6"}
		}
		n.upInBackground(earlier, off...)
		n.serveClientAddrs()
		n.upgrade()
		outside.waitSeenAs(outsideStandIn, machine6, bothFamiliesPort)
		outside.waitSeenAs(outside4, machine4, bothFamiliesPort)
		if off != nil {
			return
		}
		n.must("service", "update", "-q", "--force", "edge")
		n.upgrade()
		outside.waitSeenAs(outside6, machine6, bothFamiliesPort)
	})
}
