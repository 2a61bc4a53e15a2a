package netstack

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// localServers replaces the servers in sandboxes of this node. They listen on
// 127.0.0.1.
type localServers struct {
	t  *testing.T
	mu sync.Mutex
	at map[netip.AddrPort]netip.AddrPort // by address on the network

	sent, received Carried
}

// newLocalLAN returns a network in which the kernel connects to some backends.
func newLocalLAN(t *testing.T, change ...func(*BalancerConfig)) (*lan, *localServers) {
	s := &localServers{t: t, at: make(map[netip.AddrPort]netip.AddrPort)}
	return newLAN(t, append(change, func(cfg *BalancerConfig) { cfg.Local = s.open })...), s
}

// open implements LocalSockets.
func (s *localServers) open(_ context.Context, from, to netip.AddrPort) (LocalSocket, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	at, ok := s.at[to]
	if !ok {
		return LocalSocket{}, false
	}
	if from.Addr() != lbAddr.Addr() {
		s.t.Errorf("connection from %s, want the balancer's address", from)
	}
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		s.t.Error(err)
		return LocalSocket{}, false
	}
	return LocalSocket{FD: fd, To: at, Carried: func(sent, received Carried) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.sent = Carried{s.sent.Packets + sent.Packets, s.sent.Bytes + sent.Bytes}
		s.received = Carried{s.received.Packets + received.Packets, s.received.Bytes + received.Bytes}
	}}, true
}

// serve makes the kernel serve a port of h.
func (s *localServers) serve(h *host, port uint16, handle func(*net.TCPConn)) *net.TCPListener {
	s.t.Helper()
	l, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: loopback.AsSlice()})
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { l.Close() })
	if handle != nil {
		go func() {
			for {
				c, err := l.AcceptTCP()
				if err != nil {
					return
				}
				go func() {
					defer c.Close()
					handle(c)
				}()
			}
		}()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.at[netip.AddrPortFrom(h.addr, port)] = l.Addr().(*net.TCPAddr).AddrPort()
	return l
}

// echoLate returns all data after the client has closed its direction.
func echoLate(c *net.TCPConn) {
	b, err := io.ReadAll(c)
	if err == nil {
		_, _ = c.Write(b)
	}
}

// Data to and from a local backend arrives complete and in order, also after
// half-closes, from clients on the network and at a published port. It is counted.
func TestLocalBackend(t *testing.T) {
	l, servers := newLocalLAN(t)
	h := l.addBackend("10.10.0.11")
	servers.serve(h, 80, echoLate)
	client := l.addHost("10.10.0.20")
	i, _ := newIngress(t, l)
	port := freePort(t)
	l.publishAt(port)
	i.Update(l.publish())
	data := make([]byte, 5<<20)
	for n := range data {
		data[n] = byte(n * 7 >> (n % 11))
	}
	inner, err := dialVIP(t, client, 80)
	if err != nil {
		t.Fatal(err)
	}
	outer, err := net.Dial("tcp", netip.AddrPortFrom(loopback, port).String())
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]interface {
		net.Conn
		CloseWrite() error
	}{"VIP": inner, "published port": outer.(*net.TCPConn)} {
		_ = c.SetDeadline(time.Now().Add(testTimeout))
		if _, err := c.Write(data); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if err := c.CloseWrite(); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if got, err := io.ReadAll(c); err != nil || !bytes.Equal(got, data) {
			t.Errorf("%s: %d bytes came back, error %v, want the same %d", name, len(got), err, len(data))
		}
		c.Close()
	}
	eventually.Within(testTimeout).True(t, "no connection is open", func() bool { return l.b.Stats().Active == 0 })
	if st := backendStats(t, l, h); st.Connections != 2 || st.Failures != 0 {
		t.Errorf("%d connections, %d failures, want 2 and 0", st.Connections, st.Failures)
	}
	servers.mu.Lock()
	defer servers.mu.Unlock()
	for name, c := range map[string]Carried{"sent": servers.sent, "received": servers.received} {
		if most := uint64(2*len(data)) * 11 / 10; c.Bytes < uint64(2*len(data)) || c.Bytes > most || c.Packets == 0 {
			t.Errorf("%s: %+v counted for %d bytes of data", name, c, 2*len(data))
		}
	}
}

// A local backend that refuses is skipped, and so is one that does not accept. When the
// last one is removed, the client is refused.
func TestLocalBackendFails(t *testing.T) {
	t.Parallel() // mostly waiting
	l, servers := newLocalLAN(t, func(cfg *BalancerConfig) { cfg.dialTimeout = time.Second })
	refuses, silent, answers := l.addBackend("10.10.0.11"), l.addBackend("10.10.0.12"), l.addBackend("10.10.0.13")
	servers.serve(refuses, 80, nil).Close()
	full := servers.serve(silent, 80, nil)
	fillBacklog(t, full)
	closing := servers.serve(answers, 80, func(c *net.TCPConn) { _, _ = io.WriteString(c, "13") })
	client := l.addHost("10.10.0.20")
	l.publish()
	for range 4 {
		c, err := dialVIP(t, client, 80)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := io.ReadAll(c); err != nil || string(got) != "13" {
			t.Errorf("answer %q, error %v, want that of the only backend that accepts", got, err)
		}
		c.Close()
	}
	if st := backendStats(t, l, refuses); st.Failures == 0 {
		t.Error("the backend that refuses has no failures")
	}
	eventually.Within(testTimeout).True(t, "the silent backend has failed", func() bool { return backendStats(t, l, silent).Failures > 0 })
	closing.Close()
	l.remove(silent)
	l.publish()
	if _, err := dialVIP(t, client, 80); err == nil {
		t.Error("connected without a backend that accepts")
	}
}

// fillBacklog fills the backlog of l, so that further SYNs are not answered.
func fillBacklog(t *testing.T, l *net.TCPListener) {
	t.Helper()
	raw, err := l.SyscallConn()
	if err == nil {
		var lerr error
		err = errors.Join(raw.Control(func(fd uintptr) { lerr = unix.Listen(int(fd), 0) }), lerr)
	}
	if err != nil {
		t.Fatal(err)
	}
	for {
		c, err := net.DialTimeout("tcp", l.Addr().String(), 100*time.Millisecond)
		if err != nil {
			return
		}
		t.Cleanup(func() { c.Close() })
	}
}

// Resets are passed on in both directions of a connection to a local backend. Removing
// the backend resets it.
func TestLocalBackendResets(t *testing.T) {
	t.Parallel() // mostly waiting
	l, servers := newLocalLAN(t, func(cfg *BalancerConfig) { cfg.GoneGrace = time.Millisecond })
	h := l.addBackend("10.10.0.11")
	ended := make(chan error, 1)
	servers.serve(h, 80, func(c *net.TCPConn) {
		_, err := io.Copy(io.Discard, c)
		ended <- err
	})
	servers.serve(h, 81, func(c *net.TCPConn) { // closing a connection with unread data resets it
		_, _ = c.Read(make([]byte, 1))
	})
	client := l.addHost("10.10.0.20")
	l.publish()

	c, ep := dialEndpoint(t, client, 80)
	sayHello(t, c)
	ep.Abort()
	eventually.Within(testTimeout).True(t, "the server's connection ends", func() bool { return len(ended) > 0 })
	if err := <-ended; !errors.Is(err, unix.ECONNRESET) {
		t.Errorf("the client reset the connection, and the backend got %v", err)
	}
	c, _ = dialEndpoint(t, client, 81)
	defer c.Close()
	sayHello(t, c)
	if _, err := c.Read(make([]byte, 1)); err == nil || errors.Is(err, io.EOF) {
		t.Errorf("the backend reset the connection, and the client got %v", err)
	}
	c, _ = dialEndpoint(t, client, 80)
	defer c.Close()
	sayHello(t, c)
	l.remove(h)
	l.publish()
	eventually.Within(testTimeout).True(t, "the server's connection ends", func() bool { return len(ended) > 0 })
	if err := <-ended; !errors.Is(err, unix.ECONNRESET) {
		t.Errorf("the backend was removed, and its server got %v", err)
	}
	eventually.Within(testTimeout).True(t, "no connection is open", func() bool { return l.b.Stats().Active == 0 })
}

// The node's own endpoints and published ports in host mode use the kernel, too. The
// sandbox sees the same address as without it.
func TestLocalDial(t *testing.T) {
	server := echoServer(t).(*net.TCPAddr).AddrPort()
	var seen netip.AddrPort
	open := func(_ context.Context, from, to netip.AddrPort) (LocalSocket, bool) {
		seen = from
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
		return LocalSocket{FD: fd, To: netip.AddrPortFrom(server.Addr(), to.Port()), Carried: func(_, _ Carried) {}}, err == nil
	}
	o := newOutlet(t, EgressConfig{Local: open})
	client := netip.MustParseAddrPort("198.51.100.9:4711")
	c, err := o.DialFrom(t.Context(), "tcp", client, netip.AddrPortFrom(o.sandbox.addr, server.Port()))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if got := exchange(t, c, []byte("question"), testTimeout); got != "question" || seen != client {
		t.Errorf("answer %q to %s, want that of the server to %s", got, seen, client)
	}
	_, err = o.DialFrom(t.Context(), "tcp", client, netip.AddrPortFrom(o.sandbox.addr, freePort(t)))
	if !errors.Is(err, unix.ECONNREFUSED) {
		t.Errorf("closed port: error %v, want a refusal", err)
	}
}

// A local backend whose socket takes waiting keeps its turn, and is still reached through the
// kernel.
func TestLocalBackendWithoutSocket(t *testing.T) {
	servers := &localServers{t: t, at: make(map[netip.AddrPort]netip.AddrPort)}
	l := newLAN(t, func(cfg *BalancerConfig) {
		cfg.Local = func(ctx context.Context, from, to netip.AddrPort) (LocalSocket, bool) {
			if ctx.Err() != nil {
				return LocalSocket{}, false
			}
			return servers.open(ctx, from, to)
		}
	})
	for _, addr := range []string{"10.10.0.11", "10.10.0.12"} {
		servers.serve(l.addBackend(addr), 80, func(c *net.TCPConn) { _, _ = io.WriteString(c, addr) })
	}
	l.publish()
	client, answers := l.addHost("10.10.0.20"), make(map[string]int)
	for range 4 {
		c, err := dialVIP(t, client, 80)
		if err != nil {
			t.Fatal(err)
		}
		got, _ := io.ReadAll(c)
		answers[string(got)]++
	}
	if answers["10.10.0.11"] != 2 || answers["10.10.0.12"] != 2 {
		t.Errorf("answers %v, want two of each backend", answers)
	}
}

// kernelSockets leads all connections to one server.
func kernelSockets(server net.Addr, watch func(reset func()) (closed func())) LocalSockets {
	return func(context.Context, netip.AddrPort, netip.AddrPort) (LocalSocket, bool) {
		fd := must(unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0))
		return LocalSocket{FD: fd, To: netip.MustParseAddrPort(server.String()), Carried: func(_, _ Carried) {}, Watch: watch}, true
	}
}

func TestLocalDialWaitsForServer(t *testing.T) {
	t.Parallel() // waits for a repeated SYN
	l, at := slowServer(t)
	d := localDialer{open: kernelSockets(l.Addr(), nil)}
	defer d.close()
	_, _, err := d.dial(t.Context(), at, at, time.Millisecond)
	wantError(t, err, "timed out")
	_, _, err = d.dial(noWait, at, at, time.Hour)
	wantError(t, err, "canceled")
	prints(t, "connections", "0", len(d.conns))

	result := func(change func()) (c *localConn, err error) {
		var answered atomic.Bool
		c, _, _ = d.race(t.Context(), at, at, testTimeout, func() { answered.Store(true) })
		change()
		eventually.Within(testTimeout).True(t, "an answer", answered.Load)
		_, err = c.result()
		return c, err
	}
	c, err := result(func() { must(l.Accept()).Close() }) // it takes the free place in the backlog
	prints(t, "a late answer", "<nil> <nil>", err, second(c.Write([]byte("x"))))
	_, err = result(func() { l.Close() })
	wantError(t, err, "refused")
}

func TestLocalConnectionsAreSampled(t *testing.T) {
	d := localDialer{open: kernelSockets(echoServer(t), nil)}
	defer d.close()
	c, _, _ := d.dial(t.Context(), netip.AddrPort{}, netip.AddrPort{}, testTimeout)
	many, reports := localDialer{conns: make(map[*localConn]struct{})}, 0
	count := func(_, _ Carried) { reports++ }
	for range maxSamples + 1 {
		many.conns[&localConn{hostSocket: c.hostSocket, carried: count}] = struct{}{}
	}
	many.count()
	prints(t, "reports", fmt.Sprint(maxSamples), reports)
	c.carried, reports = count, 0
	c.count()
	c.count() // nothing is new
	c.sent.Packets++
	c.count() // another goroutine has seen more
	prints(t, "reports of one connection", "1", reports)
}
