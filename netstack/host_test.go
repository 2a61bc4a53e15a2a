package netstack

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/internal/tcp/splice"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// newTestHost adds a Host to the network. target returns the local address for each
// of its ports.
func newTestHost(t *testing.T, l *lan, addr string, target func(directory.Protocol, uint16) (netip.AddrPort, bool)) *Host {
	t.Helper()
	h, err := NewHost(HostConfig{
		Addr: netip.PrefixFrom(netip.MustParseAddr(addr), 24), MTU: 1450, Send: l.forward, Target: target, DialTimeout: testTimeout,
	})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- h.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("Run: %v", err)
		}
	})
	l.plug(h.Deliver, h.Addr())
	return h
}

// local starts echo servers for TCP and UDP at one port of 127.0.0.1.
func local(t *testing.T) netip.AddrPort {
	t.Helper()
	at := serve(t, func(c *net.TCPConn) {
		defer c.Close()
		_, _ = io.Copy(c, c)
	})
	at = netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), at.Port())
	u, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(at))
	if err != nil {
		t.Skip(err) // another program has the port
	}
	var work sync.WaitGroup
	work.Go(func() {
		buf := make([]byte, 2048)
		for {
			n, from, err := u.ReadFromUDPAddrPort(buf)
			if err != nil {
				return
			}
			_, _ = u.WriteToUDPAddrPort(buf[:n], from)
		}
	})
	t.Cleanup(func() {
		u.Close()
		work.Wait()
	})
	return at
}

// TestHost: a host forwards connections to its open ports, refuses others, and opens
// connections from its own address.
func TestHost(t *testing.T) {
	l := newLAN(t)
	at := local(t)
	h := newTestHost(t, l, "10.10.0.30", func(_ directory.Protocol, port uint16) (netip.AddrPort, bool) { return at, port == 80 })
	peer := newTestHost(t, l, "10.10.0.31", nil)
	for _, network := range []string{"tcp", "udp"} {
		c, err := peer.DialContext(t.Context(), network, netip.AddrPortFrom(h.Addr(), 80))
		if err != nil {
			t.Fatalf("%s: %v", network, err)
		}
		defer c.Close()
		_ = c.SetDeadline(time.Now().Add(testTimeout))
		if got := request(t, c, "hello "+network); got != "hello "+network {
			t.Errorf("%s: received %q, want the data that was sent", network, got)
		}
		if from := c.LocalAddr().String(); netip.MustParseAddrPort(from).Addr() != peer.Addr() {
			t.Errorf("%s: connection comes from %s, want the host's address", network, from)
		}
	}
	for _, to := range []netip.AddrPort{netip.AddrPortFrom(h.Addr(), 81), netip.AddrPortFrom(peer.Addr(), 80)} {
		from := peer
		if to.Addr() == peer.Addr() {
			from = h
		}
		_, err := from.DialContext(t.Context(), "tcp", to)
		if !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("%s: %v, want ECONNREFUSED", to, err)
		}
	}
	eventually.Within(testTimeout).True(t, "a closed port of UDP is refused", func() bool {
		c, err := peer.DialContext(t.Context(), "udp", netip.AddrPortFrom(h.Addr(), 81))
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		for range 20 {
			if _, err := c.Write([]byte("?")); err != nil {
				return true
			}
			time.Sleep(time.Millisecond)
		}
		return false
	})
	if peer.Dialed() < 2 {
		t.Errorf("%d connections are open, want 2", peer.Dialed())
	}
	if st := h.Stats(); st.Connections != 1 || st.Flows != 1 || st.Refused == 0 {
		t.Errorf("host counters %+v, want 1 connection, 1 flow and refusals", st)
	}
}

// TestHostToIPv6: datagrams reach a program that listens on an IPv6 address.
func TestHostToIPv6(t *testing.T) {
	u, err := net.ListenPacket("udp6", "[::1]:0")
	if err != nil {
		t.Skip(err)
	}
	defer u.Close()
	l := newLAN(t)
	to := u.LocalAddr().(*net.UDPAddr).AddrPort()
	h := newTestHost(t, l, "10.10.0.30", func(directory.Protocol, uint16) (netip.AddrPort, bool) { return to, true })
	c, err := newTestHost(t, l, "10.10.0.31", nil).DialContext(t.Context(), "udp", netip.AddrPortFrom(h.Addr(), 53))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := c.Write([]byte("hello")); err != nil {
		t.Fatal(err)
	}
	_ = u.SetReadDeadline(time.Now().Add(testTimeout))
	b := make([]byte, 10)
	if n, _, err := u.ReadFrom(b); err != nil || string(b[:n]) != "hello" {
		t.Errorf("received %q, error %v, want \"hello\"", b[:n], err)
	}
}

// TestHostReachesVIP: a host can connect to a VIP of the same node, which connects
// two stacks.
func TestHostReachesVIP(t *testing.T) {
	l := newLAN(t)
	backend := l.addBackend("10.10.0.11")
	serveTCP(t, backend, 80, nameOf(backend))
	l.publish()
	h := newTestHost(t, l, "10.10.0.30", nil)
	c, err := h.DialContext(t.Context(), "tcp", netip.AddrPortFrom(vipA, 80))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(testTimeout))
	if got, err := io.ReadAll(c); err != nil || len(got) == 0 {
		t.Errorf("answer %q, error %v", got, err)
	}
}

// TestHostDialFails: Dial returns a refusal of the target. If the target does not
// answer, Dial ends with its context.
func TestHostDialFails(t *testing.T) {
	l := newLAN(t)
	closed := netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), 1)
	h := newTestHost(t, l, "10.10.0.30", func(directory.Protocol, uint16) (netip.AddrPort, bool) { return closed, true })
	peer := newTestHost(t, l, "10.10.0.31", nil)
	if _, err := peer.DialContext(t.Context(), "tcp", netip.AddrPortFrom(h.Addr(), 80)); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("program that does not listen: %v, want ECONNREFUSED", err)
	}
	unused := netip.MustParseAddrPort("10.10.0.99:80")
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, err := peer.DialContext(ctx, "tcp", unused); !errors.Is(err, syscall.ETIMEDOUT) {
		t.Errorf("no answer until the deadline: %v, want ETIMEDOUT", err)
	}
	ctx, cancel = context.WithCancel(t.Context())
	cancel()
	if _, err := peer.DialContext(ctx, "tcp", unused); !errors.Is(err, context.Canceled) {
		t.Errorf("cancelled dial: %v, want context.Canceled", err)
	}
	if _, err := peer.DialContext(t.Context(), "sctp", unused); err == nil {
		t.Error("DialContext accepted an unknown network")
	}
}

// TestHostEnds: when a host ends, its connections are reset in both directions.
func TestHostEnds(t *testing.T) {
	l := newLAN(t)
	at := local(t)
	target := func(directory.Protocol, uint16) (netip.AddrPort, bool) { return at, true }
	h, err := NewHost(HostConfig{Addr: netip.MustParsePrefix("10.10.0.30/24"), MTU: 1450, Send: l.forward, Target: target})
	if err != nil {
		t.Fatal(err)
	}
	l.plug(h.Deliver, h.Addr())
	peer := newTestHost(t, l, "10.10.0.31", target)
	in, err := peer.DialContext(t.Context(), "tcp", netip.AddrPortFrom(h.Addr(), 80))
	if err != nil {
		t.Fatal(err)
	}
	out, err := h.DialContext(t.Context(), "tcp", netip.AddrPortFrom(peer.Addr(), 80))
	if err != nil {
		t.Fatal(err)
	}
	request(t, in, "in")
	request(t, out, "out")
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	if err := h.Run(ctx); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]net.Conn{"to": in, "from": out} {
		_ = c.SetDeadline(time.Now().Add(testTimeout))
		if _, err := c.Read(make([]byte, 1)); err == nil {
			t.Errorf("connection %s a host that has ended still works", name)
		}
		_ = c.Close()
	}
}

// TestFarPeers: on a long line that loses and reorders packets, the links of host and balancer recover in
// gVisor's place.
func TestFarPeers(t *testing.T) {
	eventually.Within(testTimeout).NoError(t, "a transfer without gVisor's timeouts", func() error { return echoFar(t) })
}

// echoFar returns an error if gVisor has seen losses after a timeout, which a pause of the machine causes.
func echoFar(t *testing.T) error {
	l := newLAN(t)
	l.far.Store(true)
	serveTCP(t, l.addBackend("10.10.0.11"), 80, func(c net.Conn) { _, _ = io.Copy(c, c) })
	l.publish()
	h := newTestHost(t, l, "10.10.0.30", nil)
	c, err := h.DialContext(t.Context(), "tcp", netip.AddrPortFrom(vipA, 80))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(testTimeout))
	sent, got := make([]byte, 200<<10), make([]byte, 200<<10)
	rand.Read(sent)
	go func() { _, _ = c.Write(sent) }()
	if _, err := io.ReadFull(c, got); err != nil || !bytes.Equal(got, sent) {
		t.Fatalf("the echo differs, or fails: %v", err)
	}
	for name, s := range map[string]*stack.Stack{"host": h.e.stack, "balancer": l.b.stack} {
		losses := s.Stats().TCP.SACKRecovery.Value()
		if losses == 0 {
			continue
		}
		err := fmt.Errorf("%s: gVisor has seen %d losses", name, losses)
		if s.Stats().TCP.Timeouts.Value() == 0 {
			t.Fatal(err)
		}
		return err
	}
	return nil
}

// loggedFlows returns the rows of a flow log, sorted.
func loggedFlows(l *flowlog.Log) (rows []string) {
	for k, c := range must(l.Query(context.Background(), flowlog.Filter{})).Rows {
		rows = append(rows, fmt.Sprintf("%s>%s:%d %v %d", k.From.Name, k.To.Name, k.Port, k.Verdict, c.Bytes))
	}
	slices.Sort(rows)
	return rows
}

func TestHostDialsThroughKernel(t *testing.T) {
	flows := flowlog.New(t.TempDir(), 0)
	var reset func()
	var unwatched atomic.Int32
	h := must(NewHost(HostConfig{
		Addr: lbAddr, MTU: 1450, Send: func([][]byte) {},
		Local: kernelSockets(echoServer(t), func(f func()) func() { reset = f; return func() { unwatched.Add(1) } }),
		DialedLocal: func(to netip.AddrPort, err error) *flowlog.Conn {
			return flows.Dialed(flowlog.Edge{Port: to.Port()}, flowlog.VerdictOf(err))
		},
	}))
	stop, to := run(t, h.Run), netip.AddrPortFrom(vipA, 80)
	c := must(h.DialContext(t.Context(), "tcp", to))
	sayHello(t, c)
	splice.CloseWrite(c)
	prints(t, "answer and open connections", "hello 1", string(must(io.ReadAll(c))), h.Dialed())
	c.Close()
	prints(t, "after Close", "0 1 [>:80 ok 10]", h.Dialed(), unwatched.Load(), loggedFlows(flows))

	splice.Reset(must(h.DialContext(t.Context(), "tcp", to)))
	c, _ = uncounted(must(h.DialContext(t.Context(), "tcp", to)))
	reset()
	c.(*localConn).whenClosed(func() { unwatched.Add(10) })
	prints(t, "after two resets", "0 13", h.Dialed(), unwatched.Load())
	stop()
	for _, network := range []string{"tcp", "udp"} {
		err := second(h.DialContext(t.Context(), network, to)).(*net.OpError)
		prints(t, "after the end", network+" true", err.Addr.Network(), errors.Is(err, net.ErrClosed))
	}
}

func TestHostReportsItsConnections(t *testing.T) {
	l, refused := newLAN(t), make(chan uint16, 8)
	targets := map[uint16]netip.AddrPort{80: local(t), 81: netip.AddrPortFrom(loopback, freePort(t))}
	server := must(NewHost(HostConfig{
		Addr: netip.MustParsePrefix("10.10.0.30/24"), MTU: 1450, Send: l.forward, Refused: func(port uint16) { refused <- port }, DialTimeout: time.Millisecond,
		Target: func(_ directory.Protocol, port uint16) (netip.AddrPort, bool) {
			return targets[port], targets[port].IsValid()
		},
	}))
	run(t, server.Run)
	l.plug(func(frame []byte, packets int) {
		if server.Enqueue(frame, packets) {
			server.Flush()
		}
	}, server.Addr())
	client := newTestHost(t, l, "10.10.0.31", nil)
	prints(t, "ping", "<nil>", second(client.Ping(t.Context(), server.Addr(), 100)))
	wantError(t, second(server.DialContext(t.Context(), "tcp", netip.MustParseAddrPort("10.10.0.99:80"))), "timed out")
	wantError(t, second(client.DialContext(t.Context(), "tcp", netip.AddrPortFrom(server.Addr(), 81))), "refused")
	close(refused)
	prints(t, "refused port", "81", <-refused)

	c := must(client.DialContext(t.Context(), "tcp", netip.AddrPortFrom(server.Addr(), 80))).(*stackConn)
	l.far.Store(true)
	sayHello(t, c)
	for range 2 {
		c.WaitRead()
		prints(t, "readable", "true", c.ep.Readiness(readEvents) != 0)
	}
	prints(t, "inbound", "true false", server.Connections()[0].Inbound, client.Connections()[0].Inbound)
	must(c.Read(make([]byte, 5)))
	server.e.conns.close()
	for range 2 { // gVisor reports a reset only once
		wantError(t, readError(c), "reset")
	}
}

func TestHostBindsItsClients(t *testing.T) {
	l := newLAN(t)
	server := serve(t, func(c *net.TCPConn) {
		defer c.Close()
		fmt.Fprint(c, c.RemoteAddr().(*net.TCPAddr).IP)
	})
	h := must(NewHost(HostConfig{
		Addr: netip.MustParsePrefix("10.10.0.30/24"), MTU: 1450, Send: l.forward, Clients: clientaddr.Gateway,
		Target: func(directory.Protocol, uint16) (netip.AddrPort, bool) {
			return netip.AddrPortFrom(loopback, server.Port()), true
		},
	}))
	run(t, h.Run)
	l.plug(h.Deliver, h.Addr())
	client, flows := newTestHost(t, l, "10.10.0.31", nil), flowlog.New(t.TempDir(), 0)
	for _, flow := range []*flowlog.Conn{nil, flows.Dialed(flowlog.Edge{}, flowlog.OK)} {
		near, far := hostPairOf(t)
		near.CloseWrite()
		c := Counted(must(client.DialContext(t.Context(), "tcp", netip.AddrPortFrom(h.Addr(), 80))), flow)
		c.(interface{ Splice(a, b net.Conn) }).Splice(far, c) // as package proxy does
		far.Close()
		prints(t, "source", clientaddr.GatewayAddr.String(), string(must(io.ReadAll(near))))
	}
	prints(t, "flows", fmt.Sprintf("[>:0 ok %d]", len(clientaddr.GatewayAddr.String())), loggedFlows(flows))
	client.e.cancel() // the shutdown begins
	wantError(t, second(client.DialContext(t.Context(), "tcp", netip.MustParseAddrPort("10.10.0.99:80"))), "closed")
}
