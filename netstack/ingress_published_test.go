package netstack

import (
	"context"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// forwardTo publishes a port of the machine that leads to a server at to.
func forwardTo(t *testing.T, p directory.Protocol, to net.Addr, change func(*PortForwardConfig)) (uint16, *drops.Counters) {
	t.Helper()
	drops := &drops.Counters{}
	cfg := PortForwardConfig{
		Addrs: []netip.Addr{loopback}, Port: directory.Port{Protocol: p, Published: freePort(t)},
		Dial: func(ctx context.Context, network string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, to.String())
		},
		Log: slog.New(slog.DiscardHandler), Drops: drops,
	}
	change(&cfg)
	f, err := NewPortForward(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { wantNoPorts(t, f.all) })
	run(t, f.Run)
	return f.Port().Published, drops
}

// askUDP sends a datagram from a new port and returns the answer. The kernel
// accepts it only from the address to which the datagram was sent.
func askUDP(t *testing.T, to string) string {
	t.Helper()
	c, err := net.Dial("udp", to)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for range 3 { // a datagram may get lost
		if got := exchange(t, c, []byte("question"), 5*time.Second); got != "" {
			return got
		}
	}
	return ""
}

// TestPublishedUDPManyPorts: a client that sends each query from a new port, as resolvers
// do, gets every answer.
func TestPublishedUDPManyPorts(t *testing.T) {
	l := newLAN(t)
	h := l.addBackend("10.10.0.11")
	serveUDP(t, h, 53, named(h))
	i, _ := newIngress(t, l)
	port := freePort(t)
	l.publishAt(port)
	i.Update(l.publish())
	at := netip.AddrPortFrom(loopback, port).String()
	questions := 3500
	if tier.Race {
		questions = 100
	}
	for n := range questions {
		if got := askUDP(t, at); got != "11 question" {
			t.Fatalf("answer %d is %q, want \"11 question\"", n+1, got)
		}
	}
}

// TestPublishedAtAllAddresses: a port is published at all addresses of the machine.
// If another program uses it at one of them, it can be published at the others.
func TestPublishedAtAllAddresses(t *testing.T) {
	web, dns := echoServer(t), echoUDPServer(t)
	all := func(cfg *PortForwardConfig) { cfg.AllAddrs = true }
	tcp, _ := forwardTo(t, directory.TCP, web, all)
	udp, _ := forwardTo(t, directory.UDP, dns, all)
	for _, host := range []string{"127.0.0.1", "127.0.0.7", "::1"} {
		if got := askTCP(t, netJoin(host, tcp)); got != "question" {
			t.Errorf("TCP at %s: answer %q, want \"question\"", host, got)
		}
		if got := askUDP(t, netJoin(host, udp)); got != "question" {
			t.Errorf("UDP at %s: answer %q, want \"question\"", host, got)
		}
	}

	taken, err := net.Listen("tcp4", "127.0.0.8:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	port, _ := forwardTo(t, directory.TCP, web, func(cfg *PortForwardConfig) {
		cfg.AllAddrs, cfg.Port.Published = true, taken.Addr().(*net.TCPAddr).AddrPort().Port()
	})
	for _, host := range []string{"127.0.0.1", "::1"} {
		if got := askTCP(t, netJoin(host, port)); got != "question" {
			t.Errorf("port that another program uses elsewhere, at %s: answer %q, want \"question\"", host, got)
		}
	}
}

// TestPublishedUDPPortOfTheNode: if one of the node's own sockets uses a port, the
// node releases it for a service.
func TestPublishedUDPPortOfTheNode(t *testing.T) {
	own, err := net.ListenUDP("udp4", &net.UDPAddr{IP: loopback.AsSlice()})
	if err != nil {
		t.Fatal(err)
	}
	defer own.Close()
	want := own.LocalAddr().(*net.UDPAddr).AddrPort().Port()
	port, _ := forwardTo(t, directory.UDP, echoUDPServer(t), func(cfg *PortForwardConfig) {
		cfg.Port.Published = want
		cfg.ReleaseUDPPort = func(port uint16) bool { return port == want && own.Close() == nil }
	})
	if got := askUDP(t, netJoin("127.0.0.1", port)); got != "question" {
		t.Errorf("answer %q, want \"question\"", got)
	}
}

// TestPublishedDrops: connections without a target are counted.
func TestPublishedDrops(t *testing.T) {
	closed := &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: int(freePort(t))}
	port, drops := forwardTo(t, directory.TCP, closed, func(*PortForwardConfig) {})
	if got := askTCP(t, netJoin("127.0.0.1", port)); got != "" {
		t.Errorf("answer %q, want none", got)
	}
	if by, outside := drops.Counts(); by["published_unserved"] != 1 || outside != 1 || len(by) != 1 {
		t.Errorf("drops %v, %d of them outside, want 1 published_unserved", by, outside)
	}
}

func netJoin(host string, port uint16) string {
	return netip.AddrPortFrom(netip.MustParseAddr(host), port).String()
}

// askTCP returns the answer of an echo server, "" if the connection fails.
func askTCP(t *testing.T, to string) string {
	t.Helper()
	c, err := net.DialTimeout("tcp", to, testTimeout)
	if err != nil {
		return ""
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(testTimeout))
	if _, err := io.WriteString(c, "question"); err != nil {
		return ""
	}
	_ = c.(*net.TCPConn).CloseWrite()
	b, _ := io.ReadAll(c)
	return string(b)
}

// echoServer and echoUDPServer run servers at 127.0.0.1 until the test ends.
func echoServer(t *testing.T) net.Addr {
	t.Helper()
	l, err := net.Listen("tcp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer c.Close()
				_, _ = io.Copy(c, c)
			}()
		}
	}()
	return l.Addr()
}

func echoUDPServer(t *testing.T) net.Addr {
	t.Helper()
	c, err := net.ListenPacket("udp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	go func() {
		b := make([]byte, 2000)
		for {
			n, from, err := c.ReadFrom(b)
			if err != nil {
				return
			}
			_, _ = c.WriteTo(b[:n], from)
		}
	}()
	return c.LocalAddr()
}

// TestEgressDialFrom: a sandbox sees the client's address if answers to it come
// back through the gateway. Otherwise it sees the gateway's. A client can reach two
// sandboxes from one port.
func TestEgressDialFrom(t *testing.T) {
	overlay := netip.MustParsePrefix("10.0.1.0/24")
	o := newOutlet(t, EgressConfig{Refuse: overlay.Contains})
	l, err := gonet.ListenTCP(o.sandbox.Stack, o.sandbox.full(80), o.sandbox.protocol())
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			_, _ = io.WriteString(c, c.RemoteAddr().String())
			c.Close()
		}
	}()
	to := netip.AddrPortFrom(o.sandbox.addr, 80)
	for client, want := range map[string]string{
		"198.51.100.9:4711":          "198.51.100.9:4711",
		"[::ffff:198.51.100.9]:4712": "198.51.100.9:4712",
		"127.0.0.1:4711":             "172.18.0.1:",
		"10.0.1.7:4711":              "172.18.0.1:",
		"172.18.0.9:4711":            "172.18.0.1:",
		"[2001:db8::1]:4711":         clientaddr.StandIn(netip.MustParseAddr("2001:db8::2")).String() + ":4711",
	} {
		c, err := o.DialFrom(t.Context(), "tcp", netip.MustParseAddrPort(client), to)
		if err != nil {
			t.Errorf("%s: %v", client, err)
			continue
		}
		if got, err := io.ReadAll(c); err != nil || !strings.HasPrefix(string(got), want) {
			t.Errorf("%s: the sandbox sees the client as %q, error %v", client, got, err)
		}
		c.Close()
	}
	serveUDP(t, o.sandbox, 53, func(b []byte) []byte { return b })
	c, err := o.DialFrom(t.Context(), "udp", netip.MustParseAddrPort("198.51.100.9:4711"), netip.AddrPortFrom(o.sandbox.addr, 53))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if got := exchange(t, c, []byte("a"), testTimeout); got != "a" || c.LocalAddr().String() != "198.51.100.9:4711" {
		t.Errorf("UDP from %s: answer %q, want \"a\"", c.LocalAddr(), got)
	}
}

// TestBalancerDialContext: all endpoints of the network can be reached, and no
// other addresses.
func TestBalancerDialContext(t *testing.T) {
	l := newLAN(t)
	h := l.addBackend("10.10.0.11")
	serveTCP(t, h, 81, nameOf(h))
	serveUDP(t, h, 53, named(h))
	l.publish()
	c, err := l.b.DialContext(t.Context(), "tcp", netip.AddrPortFrom(h.addr, 81))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if got, err := io.ReadAll(c); err != nil || string(got) != "10.10.0.11" {
		t.Errorf("answer %q, error %v, want the endpoint's name", got, err)
	}
	u, err := l.b.DialContext(t.Context(), "udp", netip.AddrPortFrom(h.addr, 53))
	if err != nil {
		t.Fatal(err)
	}
	defer u.Close()
	if got := exchange(t, u, []byte("a"), testTimeout); got != "11 a" {
		t.Errorf("UDP: answer %q, want \"11 a\"", got)
	}
	if _, err := l.b.DialContext(t.Context(), "tcp", netip.MustParseAddrPort("10.10.0.99:80")); err == nil || !strings.Contains(err.Error(), "no endpoint 10.10.0.99") {
		t.Errorf("unused address: %v, want \"no endpoint\"", err)
	}
}
