package portmap

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/ovnd/ovnd/internal/lab"
)

// protocolEnv makes this program a machine at home that maps port 4789 by one protocol.
const protocolEnv = "PORTMAP_TEST_PROTOCOL"

// beAtHome prints a line for each change of the mapping and each datagram that arrives, until its
// input ends.
func beAtHome(protocol string) {
	conn, err := net.ListenUDP("udp4", &net.UDPAddr{Port: 4789})
	if err != nil {
		panic(err)
	}
	go func() {
		buf := make([]byte, 100)
		for {
			n, from, err := conn.ReadFromUDP(buf)
			if err != nil {
				return
			}
			fmt.Printf("%s from %v\n", buf[:n], from)
		}
	}()
	k := newKeeper(Config{Internal: netip.MustParseAddrPort("0.0.0.0:4789"), Changed: func(m Mapping, ok bool) {
		fmt.Println(m.By, m.External, ok)
	}})
	k.routes, k.firstRetry = 50*time.Millisecond, 50*time.Millisecond // miniupnpd may still start
	all := k.mappers
	k.mappers = func(p path) []mapper {
		return slices.DeleteFunc(all(p), func(m mapper) bool { return m.name() != protocol })
	}
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		bufio.NewReader(os.Stdin).ReadString('\n')
		cancel()
	}()
	k.run(ctx)
}

// mapsPort reports whether a router has a mapping.
func mapsPort(t *testing.T, router *lab.Host) bool {
	t.Helper()
	return strings.Contains(router.Nft(t, "", "list", "table", "inet", "filter"), "dnat")
}

// TestMiniupnpd checks that a stranger reaches a machine at home by a port that Debian's miniupnpd
// maps, by each protocol. The mapping follows the machine's default route, and comes back
// when the router announces that it has restarted.
func TestMiniupnpd(t *testing.T) {
	l := lab.New(t)
	home, router, stranger := l.Host("home"), l.Host("router"), l.Host("stranger")
	l.Veth(1500, lab.End{Host: home, Name: "eth0", Addrs: []string{"192.168.1.2/24"}}, lab.End{Host: router, Name: "lan", Addrs: []string{"192.168.1.1/24"}})
	// The lab has no way out to the real owner of these public addresses.
	l.Veth(1500, lab.End{Host: router, Name: "wan", Addrs: []string{"5.0.0.1/24"}}, lab.End{Host: stranger, Name: "eth0", Addrs: []string{"5.0.0.2/24"}})
	daemon := l.Miniupnpd(t, router)
	addRoute := func() { home.Route("0.0.0.0/0", "eth0", netip.MustParseAddr("192.168.1.1")) }
	addRoute()
	for _, by := range []string{"PCP", "NAT-PMP", "UPnP"} {
		cmd := exec.Command("/proc/self/exe")
		cmd.Env = append(os.Environ(), protocolEnv+"="+by)
		cmd.Stderr = t.Output()
		in, _ := cmd.StdinPipe()
		// Not StdoutPipe: Start waits for the process, which closes that pipe before the last line is read.
		out, stdout, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { out.Close() })
		cmd.Stdout = stdout
		machine := home.Start(cmd)
		stdout.Close()
		lines := bufio.NewScanner(out)
		next := func(want string) {
			t.Helper()
			if lines.Scan(); lines.Text() != want {
				t.Fatalf("the machine at home says %q, want %q", lines.Text(), want)
			}
		}
		next(by + " 5.0.0.1:4789 true")
		greet(t, stranger, "5.0.0.1:4789")
		next("hello from 5.0.0.2:1234")

		if by == "PCP" { // the router restarts
			daemon.Kill()
			router.Nft(t, "", "delete", "table", "inet", "filter")
			l.Miniupnpd(t, router)
			for end := time.Now().Add(20 * time.Second); !mapsPort(t, router); time.Sleep(10 * time.Millisecond) {
				if time.Now().After(end) {
					t.Fatal("no mapping after the router has restarted")
				}
			}
		}

		if err := home.Netlink().RouteDel(&netlink.Route{Gw: net.IPv4(192, 168, 1, 1)}); err != nil {
			t.Fatal(err)
		}
		next(by + " 5.0.0.1:4789 false")
		addRoute()
		next(by + " 5.0.0.1:4789 true")

		in.Close()
		next(by + " 5.0.0.1:4789 false")
		if err := machine.Wait(); err != nil {
			t.Error(err)
		}
		if mapsPort(t, router) {
			t.Errorf("%s: the router still maps the port", by)
		}
	}
}

// greet sends a datagram from a host's port 1234.
func greet(t *testing.T, from *lab.Host, to string) {
	t.Helper()
	err := from.Do(func() error {
		conn, err := net.DialUDP("udp4", &net.UDPAddr{Port: 1234}, net.UDPAddrFromAddrPort(netip.MustParseAddrPort(to)))
		if err != nil {
			return err
		}
		defer conn.Close()
		_, err = conn.Write([]byte("hello"))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}
