package e2e

import (
	"errors"
	"net/netip"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A laptop moves to another network, where it has another address. Its node starts
// there with its whole state, and others can join it.
func TestLaptopChangesNetwork(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	l := lab.New(t)
	laptop, home := l.Host("laptop"), l.Host("home")
	l.Veth(1500,
		lab.End{Host: laptop, Name: "wlan0", Addrs: []string{"192.0.2.10/24"}},
		lab.End{Host: home, Name: "lan0", Addrs: []string{"192.0.2.1/24"}})
	laptop.Route("0.0.0.0/0", "wlan0", netip.MustParseAddr("192.0.2.1"))
	n := newNode(t, laptop, "laptop", "192.0.2.10")
	n.start("up", "--foreground")
	n.waitReady()
	n.must("network", "create", "-d", "overlay", "--attachable", "net")
	n.serve("web", "--network", "net", "-p", "8080:80", "ovnd/whoami")
	n.down()

	office := l.Host("office")
	changeNetwork(t, l, laptop, office, "198.51.100")
	n.start("up", "--foreground")
	n.waitReady()
	eventually.NoError(n.t, "the managers' address is that of today", func() error {
		out := n.must("node", "inspect", "self", "--format", "{{.Status.Addr}} {{.ManagerStatus.Addr}}")
		if out != "198.51.100.10 198.51.100.10:2377" {
			return errors.New(out)
		}
		return nil
	})
	colleague := newNode(t, office, "colleague", "198.51.100.1").up("--join", n.token("worker"), "198.51.100.10:2377")
	lab.Program(t, "curl")
	for _, at := range []string{"198.51.100.10", "198.51.100.1"} {
		eventually.NoError(colleague.t, "the service answers at "+at, func() error {
			r := colleague.program(nil, "curl", "-sS", "-m", "2", "http://"+at+":8080/")
			if line(r.stdout, "service") != "web" {
				return errors.New(r.stdout + r.stderr)
			}
			return nil
		})
	}
}

// changeNetwork moves the laptop from 192.0.2.0/24 at wlan0 to another network, where
// it has the address 10 and a router has 1.
func changeNetwork(t *testing.T, l *lab.Lab, laptop, router *lab.Host, network string) {
	t.Helper()
	addrs, err := laptop.Netlink().AddrList(nil, unix.AF_INET)
	for _, a := range addrs {
		if strings.HasPrefix(a.IP.String(), "192.0.2.") {
			err = errors.Join(err, laptop.Netlink().AddrDel(nil, &a))
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	laptop.Down("wlan0")
	l.Veth(1500,
		lab.End{Host: laptop, Name: "wlan1", Addrs: []string{network + ".10/24"}},
		lab.End{Host: router, Name: "lan1", Addrs: []string{network + ".1/24"}})
	laptop.Route("0.0.0.0/0", "wlan1", netip.MustParseAddr(network+".1"))
}

// The same happens while the node is running. It changes its address by itself, and its
// tasks keep their addresses and connections.
func TestNodeFollowsItsMachine(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	l := lab.New(t)
	laptop, router, office := l.Host("laptop"), l.Host("router"), l.Host("office")
	l.Veth(1500,
		lab.End{Host: laptop, Name: "wlan0", Addrs: []string{"192.0.2.10/24"}},
		lab.End{Host: router, Name: "lan0", Addrs: []string{"192.0.2.1/24"}})
	l.Veth(1500,
		lab.End{Host: office, Name: "eth0", Addrs: []string{"203.0.113.2/24"}},
		lab.End{Host: router, Name: "wan0", Addrs: []string{"203.0.113.1/24"}})
	router.Sysctl("net/ipv4/ip_forward", "1")
	laptop.Route("0.0.0.0/0", "wlan0", netip.MustParseAddr("192.0.2.1"))
	office.Route("0.0.0.0/0", "eth0", netip.MustParseAddr("203.0.113.1"))

	m := newNode(t, office, "office", "203.0.113.2").up()
	n := newNode(t, laptop, "laptop", "192.0.2.10")
	n.start("up", "--foreground", "--hostname", n.name, "--join", m.token("worker"), "203.0.113.2:2377")
	n.waitReady()
	m.must("network", "create", "-d", "overlay", "--attachable", "plain")
	m.must("network", "create", "-d", "overlay", "--attachable", "--opt", "encrypted", "sealed")
	for _, network := range []string{"plain", "sealed"} {
		a, b := m.startAgent("--network", network), n.startAgent("--network", network)
		b.open(a.addr())
		b.mustAsk(nil, "exchange")
		defer func() {
			eventually.NoError(n.t, "the connection goes on in "+network, func() error { return b.ask(nil, "exchange") })
		}()
	}
	changeNetwork(t, l, laptop, router, "198.51.100")
	eventually.NoError(m.t, "the swarm knows the laptop where it is now", func() error {
		out := m.must("node", "inspect", "laptop", "--format", "{{.Status.State}} {{.Status.Addr}}")
		if out != "ready 198.51.100.10" {
			return errors.New(out)
		}
		return nil
	})
}
