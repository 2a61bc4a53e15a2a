package e2e

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

const (
	testGroup = "239.1.2.3"
	groupPort = 7100
	// callMark fills the datagrams of a call.
	callMark = "WHO-IS-THERE"
)

// joinTestGroup joins testGroup without naming an interface. It answers each datagram with a name and the size.
func joinTestGroup(name string) (*net.UDPConn, error) {
	conn, err := net.ListenMulticastUDP("udp4", nil, &net.UDPAddr{IP: net.ParseIP(testGroup), Port: groupPort}) // on all addresses
	if err != nil {
		return nil, err
	}
	go func() {
		for b := make([]byte, 1<<16); ; {
			n, from, err := conn.ReadFromUDP(b)
			if err != nil {
				return
			}
			conn.WriteToUDP(fmt.Append(nil, name, " ", n), from)
		}
	}()
	return conn, nil
}

// memberMain is a task that is a member of testGroup.
func memberMain(name string) {
	if _, err := joinTestGroup(name); err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	select {}
}

// callGroup sends one datagram, and returns the sorted names of those that have got all of it.
func callGroup(to string, size int) (names []string, err error) {
	conn, err := net.ListenUDP("udp4", nil)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	text := strings.Repeat(callMark, size)[:size]
	if _, err := conn.WriteToUDPAddrPort([]byte(text), netip.AddrPortFrom(netip.MustParseAddr(to), groupPort)); err != nil {
		return nil, err
	}
	for b := make([]byte, 100); ; {
		conn.SetReadDeadline(time.Now().Add(300 * time.Millisecond))
		n, err := conn.Read(b)
		if err != nil {
			slices.Sort(names)
			return names, nil
		}
		names = append(names, strings.TrimSuffix(string(b[:n]), " "+strconv.Itoa(size)))
	}
}

// groupCommand is "join NAME" or "call ADDRESS SIZE" for an agent.
func groupCommand(args []string) (any, error) {
	if args[0] == "join" {
		_, err := joinTestGroup(args[1])
		return nil, err
	}
	size, _ := strconv.Atoi(args[2])
	return callGroup(args[1], size)
}

// startMember starts an agent on the network lan that has joined testGroup.
func (n *node) startMember(name string) *sandbox {
	n.t.Helper()
	s := n.startAgent("--network", "lan", "--name", name)
	s.mustAsk(nil, "join", name)
	return s
}

// waitAnswers waits until exactly these members answer a datagram to an address, each of them once.
func (s *sandbox) waitAnswers(to string, size int, want ...string) {
	s.node.t.Helper()
	eventually.Within(time.Minute).NoError(s.node.t, fmt.Sprintf("%v answer %d bytes to %s", want, size, to), func() error {
		var got []string
		if err := s.ask(&got, "call", to, strconv.Itoa(size)); err != nil || !slices.Equal(got, want) {
			return errors.Join(err, fmt.Errorf("%v have", got))
		}
		return nil
	})
}

func (n *node) waitDropped(reason string) {
	n.t.Helper()
	eventually.NoError(n.t, n.name+" drops packets as "+reason, func() error {
		if drops := n.status().Drops; drops[reason] == 0 {
			return fmt.Errorf("its drops are %v", drops)
		}
		return nil
	})
}

// TestMulticast has members on a public node, on one behind a router that passes no UDP, and on a guest.
func TestMulticast(t *testing.T) {
	t.Parallel()
	internet := newInternet(t, "198.51.100", site{name: "server"}, site{name: "office", lan: "192.168.1", nat: lab.NAT{TCPOnly: true}}, site{name: "laptop", lan: "192.168.2"})
	m := newNode(t, internet.machines["server"].host, "server", internet.machines["server"].public).up().tolerateAbsence()
	w := internet.join(t, m, "office")[0]
	m.refuses(`want "true" or "false"`, "network", "create", "--opt", "ovnd.multicast=maybe", "lan")
	m.must("network", "create", "--attachable", "--subnet", "10.10.0.0/24", "--opt", "ovnd.multicast=true", "lan")
	m.waitPrints("true map[]", "network", "inspect", "--format", `{{index .Options "ovnd.multicast"}} {{.Labels}}`, "lan")
	m.must("service", "create", "-d", "--name", "db", "--network", "lan", "--constraint", "node.hostname==office", "--env", agentEnv+"=1",
		"host", testProgram(t), "member", "db")
	g := laptopOf(t, internet.machines["laptop"].host, "laptop", m.must("invite", "create", "-q", "--network", "lan", "carol"))
	limited := laptopOf(t, g.host, "limited", m.must("invite", "create", "-q", "--network", "lan", "--allow", "db:7100/udp", "dave"))
	wire := tap(t, "eth0", m.host)
	wire.watch("call", []byte(callMark))
	a, b, c := m.startMember("a"), w.startMember("b"), g.startMember("c")
	g.startMember("d")
	limited.startMember("limited")
	all := []string{"a", "b", "c", "d", "db"}

	run := subtests(t, m, w, g, limited)
	run("from everywhere", func(*testing.T) {
		for _, from := range []*sandbox{a, b, c} {
			from.waitAnswers(testGroup, 100, all...)
			from.waitAnswers(testGroup, 9000, all...)
			from.waitAnswers("10.10.0.255", 1400, all...)
			from.waitAnswers("255.255.255.255", 100, all...)
		}
		a.waitAnswers("239.9.9.9", 100)
		m.waitDropped("no_member")
		wire.expectUnseen("call")
	})
	run("faults", func(*testing.T) {
		fault := m.startFault("a", "b,laptop.*", "--cut", "--one-way")
		a.waitAnswers(testGroup, 100, "a", "db")
		w.waitDropped("fault")
		fault.process.Kill()
		a.waitAnswers(testGroup, 100, all...)
	})
	run("rules and flows", func(*testing.T) {
		m.must("service", "update", "-d", "--label-add", "ovnd.allow.7100/udp=invite:carol", "db")
		a.waitAnswers(testGroup, 100, "a", "b", "c", "d")
		w.waitDropped("denied")
		c.waitAnswers(testGroup, 9000, all...)
		for _, row := range []string{"container:a " + testGroup + " 7100 ok", "guest:laptop 10.10.0.255 7100 ok", "container:a db 7100 denied"} {
			m.waitMentions(row, "flows", "--format", flowFormat)
		}
	})
	run("restart", func(*testing.T) {
		w.kill()
		w.start("up", "--foreground")
		w.waitReady()
		c.waitAnswers(testGroup, 100, all...)
		m.kill()
		m.up()
		c.waitAnswers(testGroup, 100, all...)
	})
}

// checkMulticastWithVTEP: the hosts behind a VTEP are members, and call the members on the node.
func checkMulticastWithVTEP(a *sandbox, kernel *lab.Host) {
	kernel.Route("224.0.0.0/4", "vx0", netip.Addr{})
	var member *net.UDPConn
	if err := kernel.Do(func() (err error) { member, err = joinTestGroup("kernel"); return err }); err != nil {
		a.node.t.Fatal(err)
	}
	defer member.Close()
	a.mustAsk(nil, "join", "a")
	a.waitAnswers(testGroup, 9000, "a", "kernel")
	eventually.NoError(a.node.t, "the kernel's broadcast gets an answer", func() error {
		return kernel.Do(func() error {
			got, err := callGroup("10.10.255.255", 9000)
			if !slices.Equal(got, []string{"a", "kernel"}) {
				return errors.Join(err, fmt.Errorf("%v have answered", got))
			}
			return nil
		})
	})
}

// TestMulticastWithRelease: a group has a member on a node of the previous release, which stays in it over an upgrade.
func TestMulticastWithRelease(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	m := newNode(t, hosts[0], "n1", addrs[0]).up().tolerateAbsence()
	old := newNode(t, hosts[1], "old", addrs[1]).upInBackground(newestRelease(t), m.joinArgs()...)
	m.must("network", "create", "--attachable", "--opt", "ovnd.multicast=true", "lan")
	a, b := m.startMember("a"), old.startMember("b")
	a.waitAnswers(testGroup, 100, "a", "b")
	b.waitAnswers(testGroup, 100, "a", "b")
	old.waitHealthy()
	old.upgrade()
	a.waitAnswers(testGroup, 100, "a", "b")
}
