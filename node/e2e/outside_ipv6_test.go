package e2e

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/packet/ip6"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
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
		eventually.NoError(s.node.t, fmt.Sprintf("%s port %s of %s sees %s", network, port, host, want), func() error {
			var got string
			if err := s.ask(&got, "seen", network, net.JoinHostPort(host, port)); err != nil || got != want {
				return fmt.Errorf("it sees %q: %w", got, err)
			}
			return nil
		})
	}
}

var outsideStandIn = standInOf(outside6)

// TestIPv6 follows a machine that gets IPv6 while its node runs, and loses it.
func TestIPv6(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	machine, outside := machineAndOutside(t)
	machine.Sysctl("net/ipv4/ping_group_range", "0 0")
	n := newNode(t, machine, "n1", machine4).up()
	n.must("network", "create", "--attachable", "--subnet", "10.10.0.0/24", "net")
	n.startAgent("--network", "net").wantAddrs("/24 172.18.0.2/16$")

	machine.Addr("ens3", machine6+"/64")
	job := n.startAgent("--network", "net", "--name", "job")
	job.mustAsk(nil, "send", outside6, "3000000")
	job.wantAddrs("/24 172.18.0.3/16 fd6f:766e:6400::ac12:3/112")
	job.background("udp", outside6, "3", "20000")(t, 3)
	job.mustAsk(nil, "ping6", outside6)
	const ends = "container:job " + outside6
	n.waitFlows([]string{ends + " 7000 ok 1 3000032", ends + " 7000 ok 1 120000", ends + " 0 ok 1 0"}, "--from", "job")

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
	testSwitchIPv6(n, outside)
	testOnlyIPv6Leads(n, outside)

	n.must("service", "update", "-q", "--sysctl-add", "net.ipv6.conf.all.disable_ipv6=1", "edge")
	outside.waitSeenAs(outsideStandIn, machine6, bothFamiliesPort)
	n.must("up", "--ipv6")
	n.netOf("edge.1").wantIPv4Form(usualForm)
	n.must("service", "update", "-q", "--sysctl-rm", "net.ipv6.conf.all.disable_ipv6", "edge")
	outside.waitSeenAs(outside6, machine6, bothFamiliesPort)

	machine.Sysctl("net/ipv6/conf/ens3/disable_ipv6", "1")
	for _, network := range []string{"udp", "tcp"} {
		job.wantError([]string{"unreachable", "refused"}, "seen", network, withPort(outside6, agentPort))
	}
	n.startAgent("--network", "net").wantAddrs("/16$")
}

// The forms of a task's first IPv4 address, as `ip addr` prints them.
const (
	usualForm = `inet 10\.[0-9.]+/24 `
	peerForm  = `inet 10\.[0-9.]+ peer 10\.[0-9.]+\.0/24 `
)

// A taskNet is the network namespace of a running task or container.
type taskNet struct {
	t         *testing.T
	name, pid string
}

func (n *node) netOf(task string) taskNet {
	n.t.Helper()
	return taskNet{n.t, task, n.must("inspect", "-f", "{{.State.Pid}}", task)}
}

// ip runs that program in the namespace.
func (ns taskNet) ip(args ...string) string {
	ns.t.Helper()
	enter := []string{"--net=/proc/" + ns.pid + "/ns/net", lab.Program(ns.t, "ip")}
	out, err := exec.Command(lab.Program(ns.t, "nsenter"), append(enter, args...)...).CombinedOutput()
	if err != nil {
		ns.t.Fatalf("ip %s in %s: %v: %s", args, ns.name, err, out)
	}
	return string(out)
}

// wantIPv4Form fails the test unless the first device has one IPv4 address, in a form, and one route.
func (ns taskNet) wantIPv4Form(form string) {
	ns.t.Helper()
	got := ns.ip("-4", "-o", "addr", "show", "dev", "eth0") + ns.ip("-4", "route", "show", "dev", "eth0")
	if !regexp.MustCompile(form).MatchString(got) || strings.Count(got, "\n") != 2 {
		ns.t.Errorf("%s has\n%swant %s", ns.name, got, form)
	}
}

// testIPv6ByConnect: a running container gets IPv6 with its first open network. Its earlier address changes its form.
func testIPv6ByConnect(n *node) {
	files, archive := newLayer(n.t), filepath.Join(n.home(), "sleep.tar")
	files.programs("sleep")
	files.save(archive, runtime.GOARCH, map[string]v1.Config{"sleep:1": {Cmd: []string{"/usr/bin/sleep", "1000"}}})
	n.must("image", "load", "-i", archive)
	n.must("container", "run", "-d", "--name", "late", "--network", "closed", "sleep:1")
	late := n.netOf("late")
	late.wantIPv4Form(usualForm)
	n.must("network", "connect", "net", "late")
	n.must("check", "late", withPort(outside6, agentPort))
	late.wantIPv4Form(peerForm)
}

// wantOrderOfNames fails the test if glibc returns ::1 first for localhost, or sorts the addresses of a subnet as it
// would those of a dnsrr service: the nearest first.
func (n *node) wantOrderOfNames() {
	n.t.Helper()
	for name, first := range map[string]string{"localhost": "127.0.0.1 ", "many": "10.10.0.200 "} {
		if got := n.must("exec", "idle.1", lab.Program(n.t, "getent"), "ahosts", name); !strings.HasPrefix(got, first) || strings.Count(got, "STREAM") < 2 {
			n.t.Errorf("%s is\n%s", name, got)
		}
	}
}

// testSwitchIPv6 turns IPv6 off and on for running tasks. They follow the machine's routes then.
func testSwitchIPv6(n *node, outside *sandbox) {
	t := n.t
	n.serve("idle", "--network", "net", "--dns", outside6, "--host", "many:10.10.0.200", "--host", "many:10.10.0.30",
		"--env", "RESOLV_MULTI=on", "host", "sleep", "1000")
	idle := n.netOf("idle.1")
	n.wantOrderOfNames()
	if routes := idle.ip("-6", "route"); strings.Contains(routes, "default") || !strings.Contains(routes, "2001:db8::/64 via") {
		t.Errorf("on a machine without a default route, a task has\n%s", routes)
	}
	before := taskPIDs(n)

	r := n.run("up", "--no-ipv6")
	if r.code != 0 || !strings.Contains(r.stdout, "have changed: 3.") || !strings.Contains(r.stderr, "job keeps its IPv6") || strings.Contains(r.stderr, "Ignored") {
		t.Errorf("up --no-ipv6: %+v", r)
	}
	outside.waitSeenAs(outsideStandIn, machine6, bothFamiliesPort)
	if left := idle.ip("-6", "addr", "show", "scope", "global") + idle.ip("-6", "route", "show", "2001:db8::/64"); left != "" {
		t.Errorf("without IPv6 a task has\n%s", left)
	}
	idle.wantIPv4Form(usualForm)
	n.must("container", "restart", "-t", "0", "late")
	n.refuses("", "check", "late", withPort(outside6, agentPort))
	withULA := slices.DeleteFunc(n.status().Ports, func(p types.PortState) bool { return !slices.ContainsFunc(p.Addresses, ip6.IsOnBridge) })
	if len(withULA) != 2 {
		t.Errorf("only the gateway and job have a ULA, but the status shows %+v", withULA)
	}

	n.host.Route("::/0", "ens3", netip.MustParseAddr(outside6))
	n.must("up", "--ipv6")
	outside.waitSeenAs(outside6, machine6, bothFamiliesPort)
	n.must("check", "late", withPort(outside6, agentPort))
	if routes := idle.ip("-6", "route"); !strings.Contains(routes, "default via") {
		t.Errorf("on a machine with a default route, a task has\n%s", routes)
	}
	idle.wantIPv4Form(peerForm)
	n.wantOrderOfNames()
	testIPv6Label(n, outside, idle)
	if after := taskPIDs(n); after != before {
		t.Errorf("the tasks were\n%s\nand are\n%s", before, after)
	}
	n.serve("plain", "--network", "net", "--label", "ovnd.ipv6=false", "host", "sleep", "1000")
	n.netOf("plain.1").wantIPv4Form(usualForm)
}

// testIPv6Label turns IPv6 off and on for the running task of one service. That of another service keeps it.
func testIPv6Label(n *node, outside *sandbox, other taskNet) {
	n.must("service", "update", "-d", "--label-add", "ovnd.ipv6=false", "edge")
	outside.waitSeenAs(outsideStandIn, machine6, bothFamiliesPort)
	n.must("up", "--ipv6")
	n.netOf("edge.1").wantIPv4Form(usualForm)
	other.wantIPv4Form(peerForm)
	n.must("service", "update", "-d", "--label-rm", "ovnd.ipv6", "edge")
	outside.waitSeenAs(outside6, machine6, bothFamiliesPort)
}

// testOnlyIPv6Leads: a name has no IPv4 address while the machine reaches it only over IPv6.
func testOnlyIPv6Leads(n *node, outside *sandbox) {
	const far4 = "198.51.100.1"
	var udp net.PacketConn
	if err := outside.node.host.Do(func() (err error) { udp, err = net.ListenPacket("udp", ":53"); return err }); err != nil {
		n.t.Fatal(err)
	}
	defer udp.Close()
	go func() {
		_ = dns.ActivateAndServe(nil, udp, dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
			data := map[uint16]string{dns.TypeA: " A " + far4, dns.TypeAAAA: " AAAA " + outside6}[q.Question[0].Qtype]
			rr, _ := dns.NewRR(q.Question[0].Name + data)
			reply := new(dns.Msg).SetReply(q)
			reply.Answer = []dns.RR{rr}
			_ = w.WriteMsg(reply)
		}))
	}()
	first := []string{"exec", "idle.1", "sh", "-c", "getent ahosts both.test. | head -n 1 | cut -d ' ' -f 1"}
	n.waitPrints(outside6, first...)
	n.host.Route("0.0.0.0/0", "ens3", netip.MustParseAddr(outside4))
	n.waitPrints(far4, first...)
}

// TestUpgradeKeepsIPv6: tasks keep IPv6 over an upgrade, unless the user turns it off. The node remembers that.
func TestUpgradeKeepsIPv6(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	earlier := newestRelease(t)
	machine, outside := machineAndOutside(t)
	machine.Addr("ens3", machine6+"/64")
	n := newNode(t, machine, "n1", machine4).upInBackground(earlier)
	expect := func(on bool) {
		t.Helper()
		if s := n.status(); *s.IPv6 != on {
			t.Fatalf("IPv6 is %t, want %t", *s.IPv6, on)
		}
		outside.waitSeenAs(map[bool]string{true: outside6, false: outsideStandIn}[on], machine6, bothFamiliesPort)
		outside.waitSeenAs(outside4, machine4, bothFamiliesPort)
	}
	n.must("network", "create", "net")
	n.serveClientAddrs("--network", "net")
	n.serve("plain", "--network", "net", "--label", "ovnd.ipv6=false", "host", "sleep", "1000")
	before := taskPIDs(n)
	n.upgrade()
	expect(true)
	plain := n.netOf("plain.1")
	eventually.NoError(n.t, "the label has an effect", func() error {
		if left := plain.ip("-6", "addr", "show", "scope", "global"); left != "" {
			return fmt.Errorf("the task has\n%s", left)
		}
		return nil
	})
	n.byOwner(ovndPath, "upgrade", "--ipv6=false")
	expect(false)
	n.netOf("edge.1").wantIPv4Form(usualForm)
	if after := taskPIDs(n); after != before {
		t.Errorf("the tasks were\n%s\nand are\n%s", before, after)
	}
	n.must("service", "rm", "plain")
	n.byOwner(ovndPath, "down")
	n.upInBackground(ovndPath)
	expect(false)

	// The state directory of a stopped node of 0.6 lacks the first file, and that of 0.5 both.
	files := []string{"options.json", "discovery/claim-sequence.json"}
	for count := 1; count <= len(files); count++ {
		n.byOwner(ovndPath, "down")
		for _, file := range files[:count] {
			if err := os.Remove(filepath.Join(n.stateDir, file)); err != nil {
				t.Fatal(err)
			}
		}
		n.upInBackground(ovndPath)
		expect(count == 1)
	}

	// An upgrade repeats the node's command line, but not a flag that the user has overruled since.
	n.byOwner(ovndPath, "down")
	n.upInBackground(ovndPath, "--no-ipv6").must("up", "--ipv6")
	n.upgrade()
	expect(true)

	// A service's label outlasts an upgrade, and its removal still reaches the task.
	n.must("service", "update", "-d", "--label-add", "ovnd.ipv6=false", "edge")
	n.upgrade()
	outside.waitSeenAs(outsideStandIn, machine6, bothFamiliesPort)
	n.must("service", "update", "-d", "--label-rm", "ovnd.ipv6", "edge")
	expect(true)
}
