package netstack

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

var loopback = netip.MustParseAddr("127.0.0.1")

// lastPort is the last port that freePort returned.
var lastPort atomic.Uint32

func init() { lastPort.Store(20000) }

// freePort returns a port of 127.0.0.1 that is free for TCP and UDP. It is below the range
// from which the kernel assigns ports, so that it stays free.
func freePort(t testing.TB) uint16 {
	t.Helper()
	for range 1000 {
		at := netip.AddrPortFrom(loopback, uint16(lastPort.Add(1)))
		l, err := net.ListenTCP("tcp4", net.TCPAddrFromAddrPort(at))
		if err != nil {
			continue
		}
		c, err := net.ListenUDP("udp4", net.UDPAddrFromAddrPort(at))
		l.Close()
		if err == nil {
			c.Close()
			return at.Port()
		}
	}
	t.Fatal("no free port")
	return 0
}

// run runs f until the test ends.
func run(t testing.TB, f func(context.Context) error) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- f(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		select {
		case err := <-ended:
			if err != nil {
				t.Errorf("Run: %v", err)
			}
		case <-time.After(testTimeout):
			t.Error("Run did not return")
		}
	})
	t.Cleanup(stop)
	return stop
}

// newIngress starts an ingress for the published ports of l at 127.0.0.1.
func newIngress(t testing.TB, l *lan) (i *Ingress, stop func()) {
	t.Helper()
	i = NewIngress(IngressConfig{
		Addrs:    []netip.Addr{loopback, netip.MustParseAddr("192.0.2.1")}, // the second address does not exist on this machine
		Balancer: l.b, Node: "n1", Log: slog.New(slog.DiscardHandler),
	})
	t.Cleanup(func() { wantNoPorts(t, i.cfg.HostPorts) })
	return i, run(t, i.Run)
}

// publishAt makes all backends publish their TCP port 80 and UDP port 53 as port.
func (l *lan) publishAt(port uint16) {
	for a, ep := range l.eps {
		next := *ep
		next.Ports = []directory.Port{
			{Protocol: directory.TCP, Target: 80, Published: port},
			{Protocol: directory.UDP, Target: 53, Published: port},
		}
		l.eps[a] = &next
	}
}

// askHost connects to a port of 127.0.0.1 and returns the answer.
func askHost(t testing.TB, port uint16) (string, error) {
	t.Helper()
	c, err := net.DialTimeout("tcp4", netip.AddrPortFrom(loopback, port).String(), testTimeout)
	if err != nil {
		return "", err
	}
	defer c.Close()
	c.SetDeadline(time.Now().Add(testTimeout))
	b, err := io.ReadAll(c)
	return string(b), err
}

func TestIngress(t *testing.T) {
	l := newLAN(t)
	for _, addr := range []string{"10.10.0.11", "10.10.0.12"} {
		h := l.addBackend(addr)
		serveTCP(t, h, 80, nameOf(h))
		serveUDP(t, h, 53, named(h))
	}
	i, _ := newIngress(t, l)
	port := freePort(t)
	l.publishAt(port)
	i.Update(l.publish())
	got := make(map[string]int)
	for range 10 {
		name, err := askHost(t, port)
		if err != nil {
			t.Fatal(err)
		}
		got[name]++
	}
	if got["10.10.0.11"] != 5 || got["10.10.0.12"] != 5 {
		t.Errorf("connections by backend %v, want 5 each", got)
	}
	for range 4 {
		c, err := net.Dial("udp4", netip.AddrPortFrom(loopback, port).String())
		if err != nil {
			t.Fatal(err)
		}
		first := exchange(t, c, []byte("a"), testTimeout)
		if again := exchange(t, c, []byte("a"), testTimeout); again != first {
			t.Errorf("flow moved from %q to %q", first, again)
		}
		got[first]++
		c.Close()
	}
	if got["11 a"] != 2 || got["12 a"] != 2 {
		t.Errorf("datagrams by backend %v, want 2 each", got)
	}
	ports := i.Ports()
	if len(ports) != 2 || ports[0].Port.Protocol != directory.TCP || ports[0].ServiceName != "web" || ports[0].Err != nil ||
		len(ports[0].Addrs) != 1 || ports[0].Addrs[0] != loopback {
		t.Errorf("ports %+v, want one at the loopback address", ports)
	}

	clear(l.eps)
	i.Update(l.publish())
	if _, err := askHost(t, port); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("port that is no longer published: %v, want ECONNREFUSED", err)
	}
	if ports := i.Ports(); len(ports) != 0 {
		t.Errorf("ports %+v, want none", ports)
	}
}

// TestIngressCarries: data, ends and resets are passed on in both directions.
func TestIngressCarries(t *testing.T) {
	l := newLAN(t)
	h := l.addBackend("10.10.0.11")
	ended := make(chan error, 2)
	serveTCP(t, h, 80, func(c net.Conn) {
		_, err := io.Copy(c, c)
		ended <- err
	})
	i, stop := newIngress(t, l)
	port := freePort(t)
	l.publishAt(port)
	i.Update(l.publish())
	dial := func() *net.TCPConn {
		c, err := net.Dial("tcp4", netip.AddrPortFrom(loopback, port).String())
		if err != nil {
			t.Fatal(err)
		}
		c.SetDeadline(time.Now().Add(testTimeout))
		return c.(*net.TCPConn)
	}
	c := dial()
	sent := bytes.Repeat([]byte("0123456789abcdef"), 1<<18)
	go func(c *net.TCPConn) {
		c.Write(sent)
		c.CloseWrite()
	}(c)
	got, err := io.ReadAll(c)
	if err != nil || !bytes.Equal(got, sent) {
		t.Errorf("received %d of %d bytes, or wrong ones; error %v", len(got), len(sent), err)
	}
	c.Close()
	if err := <-ended; err != nil {
		t.Errorf("backend: %v, want a normal end", err)
	}

	c = dial()
	request(t, c, "hello")
	c.SetLinger(0)
	c.Close()
	if err := <-ended; err == nil {
		t.Error("the client reset the connection, but the backend saw a normal end")
	}
	eventually.Within(testTimeout).True(t, "no connection is open", func() bool { return l.b.Stats().Active == 0 })

	c = dial()
	defer c.Close()
	request(t, c, "hello")
	stop() // ends the ingress
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("client after the ingress ended: %v, want ECONNRESET", err)
	}
}

// TestIngressWithoutBackends: without backends, clients are reset at once.
func TestIngressWithoutBackends(t *testing.T) {
	l := newLAN(t)
	h := l.addBackend("10.10.0.11") // no server listens there
	i, _ := newIngress(t, l)
	port := freePort(t)
	l.publishAt(port)
	i.Update(l.publish())
	if _, err := askHost(t, port); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("service that does not listen: %v, want ECONNRESET", err)
	}
	l.drain(h)
	i.Update(l.publish())
	if _, err := askHost(t, port); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("draining service: %v, want ECONNRESET", err)
	}
}

func TestReserve(t *testing.T) {
	l := newLAN(t)
	h := l.addBackend("10.10.0.11")
	serveTCP(t, h, 80, nameOf(h))
	i, _ := newIngress(t, l)
	port, other := freePort(t), freePort(t)
	ports := []directory.Port{{Protocol: directory.TCP, Target: 80, Published: port}}
	release, err := i.Reserve(ports)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := askHost(t, port); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("reserved port: %v, want ECONNRESET", err)
	}
	l.publishAt(port)
	i.Update(l.publish())
	release()
	release()
	if name, err := askHost(t, port); name != "10.10.0.11" {
		t.Errorf("reserved port after it was published: answer %q, error %v", name, err)
	}

	// Reserve takes all ports or none.
	taken, err := net.Listen("tcp4", netip.AddrPortFrom(loopback, other).String())
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	free := freePort(t)
	_, err = i.Reserve([]directory.Port{{Published: free}, {Published: other}})
	var pe *PortError
	if !errors.As(err, &pe) || pe.Port.Published != other || !errors.Is(err, syscall.EADDRINUSE) ||
		!strings.Contains(err.Error(), "node n1") || !strings.Contains(err.Error(), "choose another port") {
		t.Errorf("port in use: error %v, want the node and the remedy", err)
	}
	if _, err := askHost(t, free); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("free port of a failed reservation: %v, want ECONNREFUSED", err)
	}
	if _, err := i.Reserve([]directory.Port{{Published: free, Protocol: directory.SCTP}}); err == nil || !strings.Contains(err.Error(), "sctp is not supported") {
		t.Errorf("SCTP: error %v, want \"not supported\"", err)
	}
}

// TestIngressTriesAgain: a port that was in use is opened when it is free.
func TestIngressTriesAgain(t *testing.T) {
	l := newLAN(t)
	h := l.addBackend("10.10.0.11")
	serveTCP(t, h, 80, nameOf(h))
	i, _ := newIngress(t, l)
	port := freePort(t)
	taken, err := net.Listen("tcp4", netip.AddrPortFrom(loopback, port).String())
	if err != nil {
		t.Fatal(err)
	}
	l.publishAt(port)
	i.Update(l.publish())
	if ports := i.Ports(); len(ports) != 2 || !errors.Is(ports[0].Err, syscall.EADDRINUSE) || ports[1].Err != nil {
		t.Errorf("ports %+v, want an error for the one in use", ports)
	}
	taken.Close()
	i.retry()
	if name, err := askHost(t, port); name != "10.10.0.11" {
		t.Errorf("port after it became free: answer %q, error %v", name, err)
	}
}

// TestIngressTooManyPorts: when there are too many ports, open ones stay open, and
// the others are opened in a fixed order.
func TestIngressTooManyPorts(t *testing.T) {
	l := newLAN(t)
	l.addBackend("10.10.0.11")
	i, _ := newIngress(t, l)
	i.cfg.HostPorts.maxSockets, i.cfg.Addrs = 3, i.cfg.Addrs[:1]
	first := freePort(t)
	l.publishAt(first)
	i.Update(l.publish())

	var ports []directory.Port
	for range 4 {
		ports = append(ports, directory.Port{Protocol: directory.TCP, Target: 80, Published: freePort(t)})
	}
	other := l.addBackend("10.10.0.12")
	ep := *l.eps[other.addr]
	ep.ServiceID, ep.ServiceName, ep.Ports = "a", "a", ports
	l.eps[other.addr] = &ep
	open := func() (open []uint16) {
		for _, p := range i.Ports() {
			if p.Err == nil {
				open = append(open, p.Port.Published)
			} else if !errors.Is(p.Err, errTooManyPorts) {
				t.Error(p.Err)
			}
		}
		return open
	}
	update, retry := func() { i.Update(l.publish()) }, func() { i.retry() }
	for _, step := range []func(){update, retry, update, retry} {
		step()
		if got, want := open(), []uint16{first, first, ports[0].Published}; !slices.Equal(got, want) {
			t.Errorf("open ports %v, want %v", got, want)
		}
	}
	delete(l.eps, netip.MustParseAddr("10.10.0.11"))
	i.Update(l.publish())
	if got, want := open(), []uint16{ports[0].Published, ports[1].Published, ports[2].Published}; !slices.Equal(got, want) {
		t.Errorf("open ports after others were removed: %v, want %v", got, want)
	}
}

func TestPortErrors(t *testing.T) {
	port := directory.Port{Protocol: directory.TCP, Published: 80}
	for err, text := range map[error]string{
		syscall.EACCES:     "node n1 cannot publish port 80/tcp: permission denied, and the alternative ports are in use (8080 18080 28080): choose a port of 1024 or more",
		syscall.EADDRINUSE: "choose another port",
		syscall.EMFILE:     "ulimit -n",
		io.ErrShortWrite:   "short write",
	} {
		if got := (&PortError{Node: "n1", Port: port, Err: &net.OpError{Op: "listen", Err: err}}).Error(); !strings.Contains(got, text) {
			t.Errorf("%v: message %q lacks %q", err, got, text)
		}
	}
}

func TestPortForward(t *testing.T) {
	far, err := net.Listen("tcp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer far.Close()
	go func() {
		for {
			c, err := far.Accept()
			if err != nil {
				return
			}
			io.WriteString(c, "task")
			c.Close()
		}
	}()
	cfg := PortForwardConfig{
		Addrs: []netip.Addr{loopback}, Node: "n1", Port: directory.Port{Protocol: directory.TCP, Published: freePort(t)},
		Dial: func(ctx context.Context, network string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, far.Addr().String())
		},
		Log: slog.New(slog.DiscardHandler),
	}
	f, err := NewPortForward(cfg)
	if err != nil {
		t.Fatal(err)
	}
	stop := run(t, f.Run)
	if got, err := askHost(t, cfg.Port.Published); got != "task" {
		t.Errorf("answer %q, error %v, want \"task\"", got, err)
	}
	var pe *PortError
	if _, err := NewPortForward(cfg); !errors.As(err, &pe) || pe.Node != "n1" {
		t.Errorf("publishing a port twice: %v, want a PortError", err)
	}
	stop()
	if _, err := askHost(t, cfg.Port.Published); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("port after Close: %v, want ECONNREFUSED", err)
	}
}

// TestHostPortWithoutDescriptors: when the process has no file descriptors left,
// connections wait until it has.
func TestHostPortWithoutDescriptors(t *testing.T) {
	port := directory.Port{Protocol: directory.TCP, Published: freePort(t)}
	h, err := new(HostPorts).listen(hostPortConfig{
		addrs: []netip.Addr{loopback}, port: port, log: slog.New(slog.DiscardHandler),
		dial: func(context.Context, outsider) (net.Conn, error) {
			near, far := net.Pipe()
			go echo(far)
			return near, nil
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	h.start()
	defer h.reset()
	defer h.close()
	client, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	none := unix.Rlimit{Cur: 0, Max: limit.Max}
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &none); err != nil {
		t.Fatal(err)
	}
	err = unix.Connect(client, &unix.SockaddrInet4{Port: int(port.Published), Addr: loopback.As4()})
	time.Sleep(20 * time.Millisecond) // the listener fails more than once
	if rerr := unix.Setrlimit(unix.RLIMIT_NOFILE, &limit); err != nil || rerr != nil {
		t.Fatal(err, rerr)
	}
	f := os.NewFile(uintptr(client), "client")
	defer f.Close()
	if _, err := f.WriteString("hello\n"); err != nil {
		t.Fatal(err)
	}
	buf := make([]byte, 6)
	if _, err := io.ReadFull(f, buf); err != nil || string(buf) != "hello\n" {
		t.Errorf("read %q: %v", buf, err)
	}
}

// FuzzIgnores: of any packets from a sandbox, only echo requests for VIPs that are
// not ready are ignored.
func FuzzIgnores(f *testing.F) {
	var table vipTable
	table.init()
	table.ready.Store(&map[netip.Addr]bool{vipA: false})
	f.Add([]byte{0x45, 0, 0, 28, 0, 0, 0, 0, 64, 1, 0, 0, 10, 10, 0, 20, 10, 10, 0, 3, 8, 0, 0, 0, 0, 0, 0, 0})
	f.Add([]byte{0x45})
	f.Add([]byte{0x60, 0, 0, 0, 0, 0, 58, 64})
	f.Fuzz(func(t *testing.T, b []byte) {
		if table.ignores(b) && (b[0]>>4 != 4 || b[9] != 1 || netip.AddrFrom4([4]byte(b[16:20])) != vipA) {
			t.Errorf("packet %x is ignored", b)
		}
	})
}

func TestConnectionOutlivesItsPort(t *testing.T) {
	l := newLAN(t)
	serveTCP(t, l.addBackend("10.10.0.11"), 80, echo)
	rival := l.eps[l.addBackend("10.10.0.12").addr] // it publishes the same port
	rival.ServiceID, rival.ServiceName, rival.VIP = "id-zoo", "zoo", netip.Addr{}
	i, stop := newIngress(t, l)
	wantError(t, second(i.Reserve(published(0))), "port 0 cannot be published")
	port := freePort(t)
	l.publishAt(port)
	i.Update(l.publish())
	kept, closed := dialPort(t, "tcp", port), dialPort(t, "tcp", port)
	request(t, kept, "open")
	closed.Close()
	i.Update(new(directory.Snapshot))
	i.retry()
	prints(t, "answer", "closed", request(t, kept, "closed"))
	kept.Close()
	awaitText(t, "closed ports", "0", func() any {
		i.retry()
		i.mu.Lock()
		defer i.mu.Unlock()
		return len(i.closing)
	})
	stop()
	i.Update(l.publish())
	prints(t, "after the end", "[] "+net.ErrClosed.Error(), i.Ports(), second(i.Reserve(published(port))))
}
