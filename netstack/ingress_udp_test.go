package netstack

import (
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/internal/flow/flowfile"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/udp/datagram"
	"github.com/ovnd/ovnd/internal/udp/udpflow"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// listenUDP opens a socket that the test reads and writes itself.
func listenUDP(t *testing.T, h *host, port uint16) *gonet.UDPConn {
	t.Helper()
	c, err := gonet.DialUDP(h.Stack, new(h.full(port)), nil, h.protocol())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

// expectFrom reads a datagram, and returns its sender.
func expectFrom(t *testing.T, c net.PacketConn, want string) net.Addr {
	t.Helper()
	b := make([]byte, 100)
	_ = c.SetReadDeadline(time.Now().Add(testTimeout))
	n, from, err := c.ReadFrom(b)
	if err != nil || string(b[:n]) != want {
		t.Fatalf("got %q, %v; want %q", b[:n], err, want)
	}
	return from
}

// balancedWays open a flow to port 53 of the backends, after the next call of update.
var balancedWays = map[string]func(t *testing.T, l *lan, port uint16) (dial func() net.Conn, update func()){
	"proxied VIP": func(t *testing.T, l *lan, port uint16) (func() net.Conn, func()) {
		client := l.addHost("10.10.0.20")
		return func() net.Conn {
			c, err := gonet.DialUDP(client.Stack, new(client.full(port)), new(stacklink.ToFull(netip.AddrPortFrom(vipA, 53))), client.protocol())
			if err != nil {
				t.Fatal(err)
			}
			return c
		}, func() { l.publish() }
	},
	"published port": func(t *testing.T, l *lan, port uint16) (func() net.Conn, func()) {
		i, _ := newIngress(t, l)
		return func() net.Conn {
				c, err := net.DialUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 2), Port: int(port)}, net.UDPAddrFromAddrPort(netip.AddrPortFrom(loopback, port)))
				if err != nil {
					t.Fatal(err)
				}
				return c
			}, func() {
				l.publishAt(port)
				i.Update(l.publish())
			}
	},
}

// A flow without an answer leaves a backend that drains, whose late answer still arrives. An answered flow stays.
func TestUDPLeavesDrainingBackend(t *testing.T) {
	for way, open := range balancedWays {
		for _, answered := range []bool{false, true} {
			t.Run(fmt.Sprint(way, ", answered ", answered), func(t *testing.T) {
				l := newLAN(t)
				old := l.addBackend("10.10.0.11")
				first := listenUDP(t, old, 53)
				dial, update := open(t, l, freePort(t))
				update()
				c := dial()
				defer c.Close()
				c.Write([]byte("1"))
				client := expectFrom(t, first, "1")
				second := l.addBackend("10.10.0.12")
				next := listenUDP(t, second, 53)
				if answered {
					for range 20 {
						first.WriteTo([]byte("answer"), client)
						expectFrom(t, c.(net.PacketConn), "answer")
						c.Write([]byte("question"))
						expectFrom(t, first, "question")
					}
					next = first
				}
				l.drain(old)
				update()
				c.Write([]byte("2"))
				expectFrom(t, next, "2")
				first.WriteTo([]byte("late"), client)
				expectFrom(t, c.(net.PacketConn), "late")
				if !answered { // it moves once more, because only the first backend has answered
					third := listenUDP(t, l.addBackend("10.10.0.13"), 53)
					l.drain(second)
					update()
					c.Write([]byte("3"))
					expectFrom(t, third, "3")
				}
				first.WriteTo([]byte("late"), client)
				expectFrom(t, c.(net.PacketConn), "late")
				l.remove(old)
				l.remove(second)
				update()
				want := map[bool]int{false: 1, true: 0}[answered]
				if st := l.b.Stats(); st.Active+st.ActiveFlows != want {
					t.Errorf("after the backend has ended: %+v, want %d flows", st, want)
				}
			})
		}
	}
}

// The next process gives a flow its backend and its source port, even before the client sends again. An answered
// flow also gets a backend that drains.
func TestUDPOutlivesTheProcess(t *testing.T) {
	for way, open := range balancedWays {
		t.Run(way, func(t *testing.T) {
			port, path := freePort(t), filepath.Join(t.TempDir(), "flows")
			process := func(t *testing.T, backends ...string) (net.Conn, *gonet.UDPConn) {
				file, err := flowfile.Open(path, func(err error) { t.Error(err) })
				if err != nil {
					t.Fatal(err)
				}
				l := newLAN(t, func(c *BalancerConfig) { c.FlowFile = file })
				dial, update := open(t, l, port)
				c := dial()
				t.Cleanup(func() { c.Close() })
				var last *gonet.UDPConn
				for i, addr := range backends { // gossip announces them one by one
					h := l.addBackend(addr)
					if last = listenUDP(t, h, 53); i > 0 {
						l.drain(h)
					}
					update()
				}
				return c, last
			}
			var client net.Addr
			var killed []byte
			t.Run("before", func(t *testing.T) {
				c, server := process(t, "10.10.0.12")
				c.Write([]byte("1"))
				client = expectFrom(t, server, "1")
				server.WriteTo([]byte("answer"), client)
				expectFrom(t, c.(net.PacketConn), "answer")
				killed, _ = os.ReadFile(path)
			})
			path += ".next"
			if err := os.WriteFile(path, killed, 0o600); err != nil {
				t.Fatal(err)
			}
			c, server := process(t, "10.10.0.11", "10.10.0.12")
			eventually.Within(testTimeout).True(t, "the server speaks first", func() bool {
				server.WriteTo([]byte("tick"), client)
				c.SetReadDeadline(time.Now().Add(50 * time.Millisecond))
				_, err := c.Read(make([]byte, 10))
				return err == nil
			})
			c.Write([]byte("2"))
			if from := expectFrom(t, server, "2"); from.String() != client.String() {
				t.Errorf("the server knew the client as %s, and now as %s", client, from)
			}
		})
	}
}

// The flows of a published port take no room from TCP connections.
func TestPublishedUDPLeavesRoomForTCP(t *testing.T) {
	l := newLAN(t, func(c *BalancerConfig) { c.maxConnections = 3 })
	h := l.addBackend("10.10.0.11")
	serveUDP(t, h, 53, named(h))
	serveTCP(t, h, 80, nameOf(h))
	i, _ := newIngress(t, l)
	port := freePort(t)
	l.publishAt(port)
	i.Update(l.publish())
	for range 5 {
		if got := askUDP(t, netJoin("127.0.0.1", port)); got != "11 question" {
			t.Fatalf("UDP: %q", got)
		}
	}
	if got, err := askHost(t, port); got != "10.10.0.11" {
		t.Errorf("TCP: %q, %v", got, err)
	}
}

// What the server of a port in host mode sends first leaves from that port, unless the port's rules deny the peer.
func TestServerSpeaksFirst(t *testing.T) {
	outside := netip.MustParseAddr("198.51.100.77")
	lo, _ := netlink.LinkByName("lo")
	addr := &netlink.Addr{IPNet: &net.IPNet{IP: outside.AsSlice(), Mask: net.CIDRMask(32, 32)}}
	if err := netlink.AddrAdd(lo, addr); err != nil {
		t.Fatal(err)
	}
	defer netlink.AddrDel(lo, addr)
	ports, rules := new(HostPorts), &oneClient{client: outside, changed: make(chan struct{})}
	o := newOutlet(t, EgressConfig{HostPorts: ports})
	o.open = openDatagram
	f, err := NewPortForward(PortForwardConfig{
		Addrs: []netip.Addr{loopback}, AllAddrs: true, Port: directory.Port{Protocol: directory.UDP, Target: 5060, Published: freePort(t)},
		HostPorts: ports, Rules: rules, ServiceID: "pbx", Log: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		t.Fatal(err)
	}
	f.SetSandbox(func() netip.Addr { return o.sandbox.addr })
	defer f.Start()()
	phone, err := net.ListenUDP("udp4", &net.UDPAddr{IP: outside.AsSlice()})
	if err != nil {
		t.Fatal(err)
	}
	defer phone.Close()
	leavesByPort := func(s *gonet.UDPConn) bool {
		s.WriteTo([]byte("ring"), phone.LocalAddr())
		return strings.HasSuffix(expectFrom(t, phone, "ring").String(), fmt.Sprint(":", f.Number()))
	}
	server := listenUDP(t, o.sandbox, 5060)
	if !leavesByPort(server) || leavesByPort(listenUDP(t, o.sandbox, 5061)) {
		t.Fatal("the published port is not the source of exactly the server's datagrams")
	}
	phone.WriteToUDPAddrPort([]byte("hello"), netip.AddrPortFrom(outside, f.Number()))
	if from := expectFrom(t, server, "hello"); from.String() != phone.LocalAddr().String() {
		t.Errorf("the answer comes from %s", from)
	}
	if !leavesByPort(server) || ports.relayFor(o.sandbox.addr.Next(), 5060, netip.AddrPortFrom(outside, 1), nil) != nil {
		t.Error("the call does not go on, or another sandbox may use the port")
	}
	rules.set(netip.Addr{})
	eventually.Within(testTimeout).True(t, "the call ends", func() bool { return o.calls.Len() == 0 })
	if leavesByPort(server) {
		t.Error("the server opens its port to a peer that the rules deny")
	}
}

// A port that is bound to one address is the source only while that address fits the route.
func TestServerFollowsRoutes(t *testing.T) {
	vpn, upstream := netip.MustParseAddr("10.8.0.1"), netip.MustParseAddr("203.0.113.7")
	lo, _ := netlink.LinkByName("lo")
	single := func(a netip.Addr) *net.IPNet { return &net.IPNet{IP: a.AsSlice(), Mask: net.CIDRMask(32, 32)} }
	for _, a := range []netip.Addr{vpn, upstream} {
		if err := netlink.AddrAdd(lo, &netlink.Addr{IPNet: single(a)}); err != nil {
			t.Fatal(err)
		}
		defer netlink.AddrDel(lo, &netlink.Addr{IPNet: single(a)})
	}
	ports := new(HostPorts)
	o := newOutlet(t, EgressConfig{HostPorts: ports})
	o.open = openDatagram
	f := must(NewPortForward(PortForwardConfig{
		Addrs: []netip.Addr{vpn}, Port: directory.Port{Protocol: directory.UDP, Target: 123, Published: freePort(t)}, HostPorts: ports,
	}))
	f.SetSandbox(func() netip.Addr { return o.sandbox.addr })
	defer f.Start()()
	peer, server := must(net.ListenUDP("udp4", &net.UDPAddr{IP: upstream.AsSlice()})), listenUDP(t, o.sandbox, 123)
	defer peer.Close()
	for i, source := range []netip.Addr{upstream, vpn, upstream} {
		route := &netlink.Route{
			Table: syscall.RT_TABLE_LOCAL, Type: syscall.RTN_LOCAL, Scope: netlink.SCOPE_HOST, LinkIndex: lo.Attrs().Index, Dst: single(upstream), Src: source.AsSlice(),
		}
		if err := netlink.RouteReplace(route); err != nil {
			t.Fatal(err)
		}
		// Changes of the local table alone are not reported, so each try changes the main table too.
		other := &netlink.Route{LinkIndex: lo.Attrs().Index, Dst: single(upstream.Next())}
		eventually.Within(testTimeout).True(t, fmt.Sprint("route ", i, " decides the socket"), func() bool {
			if netlink.RouteAdd(other) != nil {
				netlink.RouteDel(other)
			}
			server.WriteTo([]byte("time?"), peer.LocalAddr())
			peer.SetReadDeadline(time.Now().Add(time.Second)) // a datagram may be lost with its flow
			_, from, err := peer.ReadFromUDPAddrPort(make([]byte, 10))
			return err == nil && (from == netip.AddrPortFrom(vpn, f.Number())) == (source == vpn)
		})
		netlink.RouteDel(other)
	}
}

// The gateway's sockets do not keep a port from being published.
func TestPublishPortOfOutboundFlow(t *testing.T) {
	o := newOutlet(t, EgressConfig{HostLoopback: true})
	server, err := net.ListenUDP("udp4", &net.UDPAddr{IP: loopback.AsSlice()})
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	c := o.datagrams(netip.AddrPortFrom(gateway.Addr(), server.LocalAddr().(*net.UDPAddr).AddrPort().Port()))
	c.Write([]byte("1"))
	taken := map[directory.Protocol]uint16{directory.UDP: expectFrom(t, server, "1").(*net.UDPAddr).AddrPort().Port()}
	accepted := make(chan *net.TCPConn, 1)
	if _, err := o.dial(serve(t, func(c *net.TCPConn) { accepted <- c })); err != nil {
		t.Fatal(err)
	}
	conn := <-accepted
	defer conn.Close()
	taken[directory.TCP] = conn.RemoteAddr().(*net.TCPAddr).AddrPort().Port()
	for protocol, port := range taken {
		forwardTo(t, protocol, server.LocalAddr(), func(cfg *PortForwardConfig) { cfg.Port.Published = port })
	}
	c.Write([]byte("2"))
	expectFrom(t, server, "2")
}

func TestPublishedUDPNamesItsDrops(t *testing.T) {
	cfg := echoForward(t, directory.Port{Protocol: directory.UDP}, nil)
	cfg.Drops = new(drops.Counters)
	f := must(NewPortForward(cfg))
	r, one, client := f.open.relays[0], datagram.One([]byte("x")), datagram.Route{Peer: netip.AddrPortFrom(loopback, freePort(t))}
	must(r.open(client)).AnswerLost(one, syscall.EAGAIN)
	r.lost(client, one, udpflow.ErrFull)
	r.lost(client, one, udpflow.ErrQueueFull)
	r.forward(nil, client, datagram.One(make([]byte, datagram.MaxSize4+1)))
	f.shutdown()
	r.forward(nil, client, one)
	for _, why := range []drops.Reason{drops.PublishedAnswer, drops.PublishedFlowsFull, drops.PublishedShortage, drops.Oversize, drops.PublishedUnserved} {
		prints(t, why.String(), "1", cfg.Drops.Count(why))
	}
}

type failureCounter struct {
	datagram.Listener
	failures int
}

func (c *failureCounter) Fail(error) { c.failures++ }

func TestCallsEndWithTheirPort(t *testing.T) {
	all, peer := new(HostPorts), netip.MustParseAddrPort("198.51.100.9:5060") // nothing is sent
	start := func(everywhere bool) (stop func()) {
		cfg := echoForward(t, directory.Port{Protocol: directory.UDP, Target: 5060}, all)
		cfg.AllAddrs = everywhere
		f := must(NewPortForward(cfg))
		f.SetSandbox(func() netip.Addr { return sandbox4 })
		return f.Start()
	}
	defer start(false)()
	stop := start(true)
	var open, closed, late failureCounter
	relay := all.relayFor(sandbox4, 5060, peer, nil)
	(&call{relay: relay, peer: peer}).Listen(&open)
	ended, lateCall := &call{relay: relay, peer: netip.AddrPortFrom(peer.Addr(), 1)}, &call{relay: relay, peer: peer}
	ended.Listen(&closed)
	ended.Close()
	stop()
	lateCall.Listen(&late)
	prints(t, "failures", "1 0 1", open.failures, closed.failures, late.failures)
	prints(t, "a call from the port on loopback", "<nil>", all.relayFor(sandbox4, 5060, peer, nil))
}
