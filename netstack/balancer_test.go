package netstack

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/tcpip/transport/icmp"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// echo returns all data that it receives.
func echo(c net.Conn) { io.Copy(c, c) }

// request writes a line and returns the answer.
func request(t testing.TB, c net.Conn, line string) string {
	t.Helper()
	if _, err := io.WriteString(c, line+"\n"); err != nil {
		t.Fatalf("write: %v", err)
	}
	got, err := bufio.NewReader(c).ReadString('\n')
	if err != nil {
		t.Fatalf("read: %v", err)
	}
	return strings.TrimSpace(got)
}

func backendStats(t testing.TB, l *lan, h *host) BackendStats {
	t.Helper()
	for _, s := range l.b.Stats().Services {
		for _, b := range s.Backends {
			if b.Addr == h.addr {
				return b
			}
		}
	}
	t.Fatalf("the balancer does not know the backend %s", h.addr)
	return BackendStats{}
}

// TestVIPWithoutBackends: a VIP without backends refuses connections at once and does not
// answer ping.
func TestVIPWithoutBackends(t *testing.T) {
	l := newLAN(t)
	h := l.addBackend("10.10.0.11")
	serveTCP(t, h, 80, nameOf(h))
	client := l.addHost("10.10.0.20")
	l.publish()
	if got := ask(t, client, 80); got != h.addr.String() {
		t.Fatalf("connected to %q, want the only backend", got)
	}
	if !ping(t, client, vipA, testTimeout) {
		t.Error("VIP with a backend does not answer ping")
	}
	l.drain(h)
	l.publish()
	if _, err := dialVIP(t, client, 80); err == nil || !strings.Contains(err.Error(), "refused") {
		t.Errorf("connection to a VIP without backends: %v, want a refusal", err)
	}
	if ping(t, client, vipA, 200*time.Millisecond) {
		t.Error("VIP without backends answers ping")
	}
	if !ping(t, client, lbAddr.Addr(), testTimeout) {
		t.Error("balancer's own address does not answer ping")
	}
	c, err := gonet.DialUDP(client.Stack, nil, &tcpip.FullAddress{Addr: stacklink.ToAddr(vipA), Port: 53}, client.protocol())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	// gonet's Read does not notice an ICMP error, its Write does.
	eventually.Within(testTimeout).True(t, "UDP to a VIP without backends is refused", func() bool {
		_, err := c.Write([]byte("?"))
		return err != nil && strings.Contains(err.Error(), "refused")
	})
}

// ping reports whether addr answers an echo request from h within limit.
func ping(t testing.TB, h *host, addr netip.Addr, limit time.Duration) bool {
	t.Helper()
	var queue waiter.Queue
	ep, terr := h.NewEndpoint(icmp.ProtocolNumber4, ipv4.ProtocolNumber, &queue)
	if terr != nil {
		t.Fatal(terr)
	}
	defer ep.Close()
	entry, ready := waiter.NewChannelEntry(waiter.ReadableEvents)
	queue.EventRegister(&entry)
	defer queue.EventUnregister(&entry)
	if terr := ep.Connect(tcpip.FullAddress{Addr: stacklink.ToAddr(addr)}); terr != nil {
		t.Fatal(terr)
	}
	b := header.ICMPv4(make([]byte, header.ICMPv4MinimumSize+8))
	b.SetType(header.ICMPv4Echo)
	if _, terr := ep.Write(strings.NewReader(string(b)), tcpip.WriteOptions{}); terr != nil {
		t.Fatal(terr)
	}
	select {
	case <-ready:
		return true
	case <-time.After(limit):
		return false
	}
}

// TestVIPPassesOnResets: a reset is passed on in either direction.
func TestVIPPassesOnResets(t *testing.T) {
	l := newLAN(t)
	h := l.addBackend("10.10.0.11")
	ended := make(chan error, 1)
	serveTCP(t, h, 80, func(c net.Conn) {
		_, err := io.Copy(io.Discard, c)
		ended <- err
	})
	serveTCP(t, h, 81, func(c net.Conn) { // closing a connection with unread data resets it
		_, _ = c.Read(make([]byte, 1))
	})
	client := l.addHost("10.10.0.20")
	l.publish()

	c, ep := dialEndpoint(t, client, 80)
	sayHello(t, c)
	ep.Abort()
	if err := <-ended; err == nil {
		t.Error("the client reset the connection, but the backend saw a normal end")
	}
	c, _ = dialEndpoint(t, client, 81)
	defer c.Close()
	sayHello(t, c)
	if _, err := c.Read(make([]byte, 1)); err == nil || errors.Is(err, io.EOF) {
		t.Errorf("the backend reset the connection, but the client got %v", err)
	}
	eventually.Within(testTimeout).True(t, "no connection is open", func() bool { return l.b.Stats().Active == 0 })
}

func sayHello(t testing.TB, c net.Conn) {
	t.Helper()
	if _, err := c.Write([]byte("hello")); err != nil {
		t.Fatal(err)
	}
}

// dialEndpoint connects h to the VIP. The returned endpoint can be aborted.
func dialEndpoint(t testing.TB, h *host, port uint16) (net.Conn, tcpip.Endpoint) {
	t.Helper()
	queue := &waiter.Queue{}
	ep, terr := h.NewEndpoint(header.TCPProtocolNumber, ipv4.ProtocolNumber, queue)
	if terr != nil {
		t.Fatal(terr)
	}
	entry, ready := waiter.NewChannelEntry(waiter.WritableEvents)
	queue.EventRegister(&entry)
	defer queue.EventUnregister(&entry)
	ep.Connect(tcpip.FullAddress{Addr: stacklink.ToAddr(vipA), Port: port})
	<-ready
	if terr := ep.LastError(); terr != nil {
		t.Fatal(terr)
	}
	c := gonet.NewTCPConn(queue, ep)
	c.SetDeadline(time.Now().Add(testTimeout))
	return c, ep
}

// TestVIPHalfCloses: a backend that has closed its direction still receives data.
func TestVIPHalfCloses(t *testing.T) {
	l := newLAN(t)
	h := l.addBackend("10.10.0.11")
	received := make(chan string, 1)
	serveTCP(t, h, 80, func(c net.Conn) {
		io.WriteString(c, "bye")
		c.(*gonet.TCPConn).CloseWrite()
		b, _ := io.ReadAll(c)
		received <- string(b)
	})
	client := l.addHost("10.10.0.20")
	l.publish()
	c, err := dialVIP(t, client, 80)
	if err != nil {
		t.Fatal(err)
	}
	if b, err := io.ReadAll(c); err != nil || string(b) != "bye" {
		t.Fatalf("client received %q, error %v, want \"bye\"", b, err)
	}
	io.WriteString(c, "still here")
	c.Close()
	if got := <-received; got != "still here" {
		t.Errorf("backend received %q, want \"still here\"", got)
	}
}

// TestVIPHairpin: a backend that connects to its own VIP may reach itself.
func TestVIPHairpin(t *testing.T) {
	l := newLAN(t)
	h := l.addBackend("10.10.0.11")
	serveTCP(t, h, 80, func(c net.Conn) { io.WriteString(c, c.RemoteAddr().(*net.TCPAddr).IP.String()) })
	l.publish()
	if got := ask(t, h, 80); got != lbAddr.Addr().String() {
		t.Errorf("the backend sees the client as %q, want the balancer", got)
	}
}

// TestVIPDrains: connections to a draining backend continue, and new ones go to
// others. Connections to a removed endpoint are reset after the grace period.
func TestVIPDrains(t *testing.T) {
	l := newLAN(t)
	old := l.addBackend("10.10.0.11")
	serveTCP(t, old, 80, echo)
	client := l.addHost("10.10.0.20")
	l.publish()
	c, err := dialVIP(t, client, 80)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	request(t, c, "one")

	fresh := l.addBackend("10.10.0.12")
	serveTCP(t, fresh, 80, nameOf(fresh))
	l.drain(old)
	l.publish()
	if got := request(t, c, "two"); got != "two" {
		t.Errorf("answer %q, want \"two\"", got)
	}
	for range 3 {
		if got := ask(t, client, 80); got != fresh.addr.String() {
			t.Errorf("new connection went to %q, which is draining", got)
		}
	}
	if st := backendStats(t, l, old); !st.Draining || st.Active != 1 {
		t.Errorf("counters of the draining backend %+v, want 1 active connection", st)
	}
	l.remove(old)
	l.publish()
	if got := request(t, c, "three"); got != "three" { // within the grace period
		t.Errorf("answer %q, want \"three\"", got)
	}
	now := time.Now()
	l.b.resetGone(now)
	l.b.resetGone(now.Add(l.b.cfg.GoneGrace + time.Second))
	if _, err := c.Read(make([]byte, 1)); err == nil || errors.Is(err, io.EOF) {
		t.Errorf("connection to a removed endpoint: %v, want a reset", err)
	}
	eventually.Within(testTimeout).True(t, "no connection is open", func() bool { return l.b.Stats().Active == 0 })
}

// TestVIPCapsHandshakes: the number of incomplete handshakes is limited, for each
// client and in total. They release their places when they end.
func TestVIPCapsHandshakes(t *testing.T) {
	t.Parallel() // mostly waiting
	l := newLAN(t, func(c *BalancerConfig) {
		c.maxHandshakes, c.dialTimeout, c.Drops = 6, 50*time.Millisecond, new(drops.Counters)
	})
	h := l.addBackend("10.10.0.11")
	flooder, other := l.addHost("10.10.0.20"), l.addHost("10.10.0.21")
	l.publish()
	l.cut(h.addr) // connections to the backend take long
	var dials sync.WaitGroup
	dial := func(from *host) {
		dials.Go(func() {
			if c, err := gonet.DialTCP(from.Stack, tcpip.FullAddress{Addr: stacklink.ToAddr(vipA), Port: 80}, from.protocol()); err == nil {
				c.Close()
				t.Error("connected without a backend")
			}
		})
	}
	for range 12 {
		dial(flooder)
	}
	eventually.Within(testTimeout).True(t, "the flooder has its share", func() bool {
		st := l.b.Stats()
		return st.Handshakes == 4 && st.OverCap >= 8 && l.b.cfg.Drops.Count(drops.ConnectionsFull) >= 8
	})
	dial(other)
	eventually.Within(testTimeout).True(t, "another client has a place", func() bool { return l.b.Stats().Handshakes == 5 || l.b.Stats().NoBackend > 0 })
	dials.Wait()
	eventually.Within(testTimeout).True(t, "no place is taken", func() bool { return l.b.Stats().Handshakes == 0 })
	l.b.conns.mu.Lock()
	defer l.b.conns.mu.Unlock()
	if len(l.b.conns.perClient) != 0 {
		t.Errorf("clients %v still have handshakes, want none", l.b.conns.perClient)
	}
}

// TestVIPGivesUpClients: a handshake that the client does not complete is ended.
func TestVIPGivesUpClients(t *testing.T) {
	l := newLAN(t)
	h := l.addBackend("10.10.0.11")
	var ended atomic.Int32
	serveTCP(t, h, 80, func(c net.Conn) {
		io.Copy(io.Discard, c)
		ended.Add(1)
	})
	client := l.addHost("10.10.0.20")
	l.publish()
	l.cut(client.addr) // the client gets no packets
	go func() {
		if c, err := gonet.DialTCP(client.Stack, tcpip.FullAddress{Addr: stacklink.ToAddr(vipA), Port: 80}, client.protocol()); err == nil {
			c.Close()
		}
	}()
	eventually.Within(testTimeout).True(t, "the handshake is given up", func() bool {
		l.b.expireHandshakes(time.Now().Add(l.b.cfg.handshakeTimeout + time.Second))
		return l.b.Stats().Abandoned > 0
	})
	eventually.Within(testTimeout).True(t, "the backend's connection ends", func() bool { return ended.Load() > 0 })
	client.Close()
}

// TestVIPKeepsIdleConnections: idle connections stay open, until an end no longer
// answers keepalives.
func TestVIPKeepsIdleConnections(t *testing.T) {
	t.Parallel() // mostly waiting
	// Five keepalives must take longer than half a second, because a stack answers
	// such segments only once in that time.
	l := newLAN(t, func(c *BalancerConfig) { c.keepAlive = 600 * time.Millisecond })
	h := l.addBackend("10.10.0.11")
	ended := make(chan error, 1)
	serveTCP(t, h, 80, func(c net.Conn) {
		_, err := io.Copy(c, c)
		ended <- err
	})
	client := l.addHost("10.10.0.20")
	l.publish()
	c, err := dialVIP(t, client, 80)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	request(t, c, "hello")
	before := l.b.Stats().Link.In
	eventually.Within(testTimeout).True(t, "both ends have been asked a few times", func() bool { return l.b.Stats().Link.In >= before+4 })
	if got := request(t, c, "again"); got != "again" {
		t.Errorf("answer on an idle connection: %q, want \"again\"", got)
	}
	l.cut(client.addr)
	if err := <-ended; err == nil {
		t.Error("the client disappeared, but the backend saw a normal end")
	}
}

// TestVIPEndsTimeWait: a client can reuse a port at once while the old connection is in
// TIME-WAIT, without a second SYN.
func TestVIPEndsTimeWait(t *testing.T) {
	l := newLAN(t)
	h := l.addBackend("10.10.0.11")
	var accepted atomic.Int32
	serveTCP(t, h, 80, func(net.Conn) { accepted.Add(1) }) // the backend closes first
	client := l.addHost("10.10.0.20")
	l.publish()
	from, to := netip.AddrPortFrom(client.addr, 4242), netip.AddrPortFrom(vipA, 80)
	const times = 5
	for range times {
		var c *gonet.TCPConn
		eventually.Within(testTimeout).True(t, "the client's own stack lets the port go", func() (ok bool) {
			var err error
			c, err = gonet.DialTCPWithBind(t.Context(), client.Stack, stacklink.ToFull(from), stacklink.ToFull(to), client.protocol())
			return err == nil
		})
		if _, err := io.ReadAll(c); err != nil {
			t.Fatal(err)
		}
		c.Close()
	}
	eventually.Within(testTimeout).True(t, "the connection rests", func() bool { return hasTimeWait(l.b.stack) })
	l.b.Deliver(synFrom(from, to), 1)
	eventually.Within(testTimeout).True(t, "it makes way for the next", func() bool { return accepted.Load() == times+1 })
}

// TestVIPsComeAndGo: the balancer has the VIPs of the services that exist.
func TestVIPsComeAndGo(t *testing.T) {
	l := newLAN(t)
	h := l.addBackend("10.10.0.11")
	serveTCP(t, h, 80, echo)
	client := l.addHost("10.10.0.20")
	owns := func() bool {
		l.b.updating.Lock()
		defer l.b.updating.Unlock()
		_, has := l.b.vips.owned[vipA]
		return has
	}
	l.publish()
	c, err := dialVIP(t, client, 80)
	if err != nil {
		t.Fatal(err)
	}
	request(t, c, "hello")
	l.eps[h.addr] = &directory.Endpoint{ID: "ep-10.10.0.11", Addr: h.addr} // no longer in a service
	l.publish()
	if !owns() {
		t.Error("VIP was removed while a connection used it")
	}
	if got := request(t, c, "again"); got != "again" {
		t.Errorf("answer %q, want \"again\"", got)
	}
	c.Close()
	eventually.Within(testTimeout).True(t, "the VIP is given up", func() bool {
		l.b.removeVIPs()
		return !owns()
	})
	if _, err := gonet.DialTCPWithBind(t.Context(), l.b.stack, stacklink.ToFull(netip.AddrPortFrom(vipA, 0)), stacklink.ToFull(netip.AddrPortFrom(h.addr, 80)), ipv4.ProtocolNumber); err == nil {
		t.Error("the stack still has the removed VIP")
	}
	l.eps[h.addr].ServiceID, l.eps[h.addr].VIP = "id-web", vipA
	l.publish()
	if c, err = dialVIP(t, client, 80); err != nil {
		t.Fatalf("connection to a VIP that was added again: %v", err)
	}
	request(t, c, "back")
	c.Close()
}

// TestDialService: connections alternate between backends and are counted like
// those to the VIP.
func TestDialService(t *testing.T) {
	l := newLAN(t)
	for _, addr := range []string{"10.10.0.11", "10.10.0.12"} {
		h := l.addBackend(addr)
		serveTCP(t, h, 80, nameOf(h))
	}
	l.addBackend("10.10.0.13") // refuses connections
	l.publish()
	port := directory.Port{Protocol: directory.TCP, Target: 80, Published: 8080}
	got := make(map[string]int)
	for range 12 {
		c, err := l.b.DialService(t.Context(), "id-web", port, nil)
		if err != nil {
			t.Fatal(err)
		}
		name, err := io.ReadAll(c)
		if err != nil {
			t.Fatal(err)
		}
		got[string(name)]++
		c.Close()
		c.Close()
	}
	if len(got) != 2 || got["10.10.0.11"]+got["10.10.0.12"] != 12 {
		t.Errorf("connections by backend %v, want 12 over both that work", got)
	}
	if st := l.b.Stats(); st.Active != 0 || st.Connections != 12 {
		t.Errorf("balancer counters %+v, want 12 connections, none active", st)
	}
	if _, err := l.b.DialService(t.Context(), "id-gone", port, nil); !errors.Is(err, errNoBackend) {
		t.Errorf("service that does not exist: %v, want errNoBackend", err)
	}
	l.cut(netip.MustParseAddr("10.10.0.11"))
	port.Published = 9999
	if _, err := l.b.DialService(t.Context(), "id-web", port, nil); !errors.Is(err, errNoBackend) {
		t.Errorf("port that no backend publishes: %v, want errNoBackend", err)
	}
}

func TestErrors(t *testing.T) {
	for _, test := range []struct {
		err  tcpip.Error
		want error
	}{
		{&tcpip.ErrConnectionRefused{}, syscall.ECONNREFUSED},
		{&tcpip.ErrConnectionReset{}, syscall.ECONNRESET},
		{&tcpip.ErrTimeout{}, syscall.ETIMEDOUT},
		{nil, nil},
	} {
		if got := stacklink.ToError(test.err); !errors.Is(got, test.want) {
			t.Errorf("stacklink.ToError(%v) = %v", test.err, got)
		}
	}
}

func TestStacksReportFailedStart(t *testing.T) {
	wantError(t, second(NewBalancer(BalancerConfig{MTU: 1450})), "BalancerConfig.Addr")
	wantError(t, second(NewBalancer(BalancerConfig{Addr: lbAddr})), "BalancerConfig.MTU")
	for call, errno := range map[uint32]unix.Errno{unix.SYS_EPOLL_CREATE1: unix.EMFILE, unix.SYS_EPOLL_CTL: unix.ENOSPC} {
		want := map[unix.Errno]string{unix.EMFILE: "too many open files", unix.ENOSPC: "wait for sockets"}[errno]
		failing(t, call, errno, func(t *testing.T) {
			wantError(t, second(NewBalancer(BalancerConfig{Addr: lbAddr, MTU: 1450})), want)
			wantError(t, second(NewHost(HostConfig{Addr: lbAddr, MTU: 1450, Send: func([][]byte) {}})), want)
		})
	}
}

func TestBalancerEndsItsDials(t *testing.T) {
	l, servers := newLocalLAN(t, func(c *BalancerConfig) { c.maxConnections = 2 })
	h := l.addBackend("10.10.0.11")
	serveTCP(t, h, 80, echo)
	servers.serve(h, 81, echoAndClose)
	l.publish()
	dial := func(network string, port uint16) (net.Conn, error) {
		return l.b.DialContext(t.Context(), network, h.at(port))
	}
	wantError(t, second(dial("sctp", 80)), "unknown network")
	wantError(t, second(dial("tcp", 82)), "refused")
	wantError(t, second(l.b.DialService(t.Context(), "id-web", directory.Port{Protocol: directory.SCTP}, nil)), "not supported")
	wantError(t, second(l.b.Listen("udp", 80)), "unknown network")
	prints(t, "ping", "10.10.0.2 <nil>", l.b.Addr(), second(l.b.Ping(t.Context(), h.addr, 100)))

	conns := []net.Conn{must(dial("tcp", 80)), must(dial("tcp", 81)), must(dial("udp", 53))}
	wantError(t, second(l.b.DialService(t.Context(), "id-web", webTCP, nil)), "limit of 2 connections")
	st := l.b.Stats()
	prints(t, "counters", "3 2 1 1 10.10.0.11:80", st.Active, st.Connections, st.Flows, st.OverCap, l.b.Connections()[0].Remote)

	l.b.conns.close() // these two dials end during the shutdown
	wantError(t, second(dial("tcp", 80)), "closed")
	wantError(t, second(dial("tcp", 81)), "closed")
	wantNoConnections(t, l.b.conns, &l.b.local)
	awaitText(t, "connections of the stack", "[]", func() any { return l.b.Connections() })
	l.stop()
	for _, c := range conns {
		if second(c.Write([]byte("x"))) == nil {
			t.Errorf("a %T outlives the balancer", c)
		}
	}
	wantError(t, second(dial("tcp", 80)), "dial 10.10.0.11:80")
	wantError(t, second(dial("tcp", 81)), "closed")
	wantError(t, second(dial("udp", 53)), "closed")
	wantError(t, second(l.b.Listen("tcp", 80)), "closed")
	wantError(t, second(l.b.DialService(t.Context(), "id-web", webUDP, nil)), "no backend")
	l.remove(h)
	l.publish() // too late
	prints(t, "failures", "1 1", l.b.Stats().FlowsNoBackend, backendStats(t, l, h).Failures)
}

func TestEndpointTakesAddressOfVIP(t *testing.T) {
	t.Parallel() // waits for Run
	l := newLAN(t)
	h := l.addBackend("10.10.0.11")
	serveTCP(t, h, 80, echo)
	old := l.publish()
	c := must(dialVIP(t, l.addHost("10.10.0.20"), 80))
	request(t, c, "hello")
	l.eps[h.addr] = &directory.Endpoint{ID: l.eps[h.addr].ID, Addr: h.addr}
	l.publish()
	prints(t, "VIP while a connection uses it", "true", l.b.HasVIP(vipA))
	l.eps[vipA] = &directory.Endpoint{ID: "new", Addr: vipA}
	l.publish()
	wantError(t, readError(c), "reset")
	l.b.Update(old)
	awaitText(t, "VIP", "false", func() any { return l.b.HasVIP(vipA) })
}

// Run ends handshakes and counts the packets of local connections by itself.
func TestBalancerTidiesUpEverySecond(t *testing.T) {
	t.Parallel() // mostly waiting
	l, servers := newLocalLAN(t, func(c *BalancerConfig) { c.handshakeTimeout = time.Millisecond })
	h := l.addBackend("10.10.0.11")
	servers.serve(h, 80, echoAndClose)
	serveTCP(t, h, 81, echo)
	l.publish()
	must(l.b.DialService(t.Context(), "id-web", webTCP, nil))
	l.b.Deliver(synFrom(netip.MustParseAddrPort("10.10.0.99:1"), netip.AddrPortFrom(vipA, 81)), 1)
	awaitText(t, "packets are counted", "true", func() any {
		servers.mu.Lock()
		defer servers.mu.Unlock()
		return servers.sent.Packets > 0
	})
	awaitText(t, "a handshake is abandoned", "true", func() any { return l.b.Stats().Abandoned > 0 })
}

func TestServicesInStats(t *testing.T) {
	l := newLAN(t)
	h := l.addBackend("10.10.0.11")
	l.addBackend("10.10.0.12")
	for i, name := range []string{"d", "c", "b", "a"} {
		addr := netip.AddrFrom4([4]byte{10, 10, 0, byte(30 + i)})
		l.eps[addr] = &directory.Endpoint{ID: name, Addr: addr, ServiceID: fmt.Sprint(i), ServiceName: name}
	}
	l.publish()
	must(l.b.DialService(t.Context(), "id-web", webUDP, nil))
	must(l.b.DialService(t.Context(), "id-web", webUDP, nil))
	wantError(t, second(l.b.DialService(t.Context(), "id-web", webTCP, nil)), "refused")
	l.remove(h) // its counts stay
	l.publish()
	var got []any
	for _, s := range l.b.Stats().Services {
		got = append(got, []any{s.Name, s.Connections, s.Failures})
	}
	prints(t, "services", "[[a 0 0] [b 0 0] [c 0 0] [d 0 0] [web 2 2]] 1", got, l.b.Stats().NoBackend)
}

func TestPingToEmptyIPv6VIPIsIgnored(t *testing.T) {
	var vips vipTable
	addr := netip.MustParseAddr("2001:db8::3")
	vips.ready.Store(&map[netip.Addr]bool{addr: false})
	packet := probe("ping", addr.Next(), addr, 64, 0)[pkt.MetaLen:]
	prints(t, "whole and truncated", "true false", vips.ignores(packet), vips.ignores(packet[:encap.IPv6HeaderLen]))
}

func TestDocumentedDefaults(t *testing.T) {
	b, e := newLAN(t, func(c *BalancerConfig) { c.Log, c.dialTimeout = nil, 0 }).b.cfg, newOutlet(t, EgressConfig{}).cfg
	prints(t, "balancer", "32768 8192 1.5s 10s 1m0s 5s", b.maxConnections, b.maxHandshakes, b.dialTimeout, b.handshakeTimeout, b.keepAlive, b.GoneGrace)
	prints(t, "egress", "8192 1024 30s 3m0s true", e.MaxConnections, e.MaxDials, e.DialTimeout, e.FlowTimeout, e.MaxFlows > 0)
}
