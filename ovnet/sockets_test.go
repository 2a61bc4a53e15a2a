package ovnet_test

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/net/nettest"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/ovnet"
)

// TestConn checks connections between two guests.
func TestConn(t *testing.T) {
	parallelWithManager(t)
	client, server := join(t, ovnet.Config{}), join(t, ovnet.Config{})
	l := listen(t, server, client, "conn:80")
	nettest.TestConn(t, func() (a, b net.Conn, stop func(), err error) {
		if a, err = client.Dial("tcp", "conn:80"); err == nil {
			b, err = l.Accept()
		}
		return a, b, func() { a.Close(); b.Close() }, err
	})
}

func TestHalfClose(t *testing.T) {
	parallelWithManager(t)
	echo(t, dial(t, join(t, ovnet.Config{}), "tcp4", "web:7"), 8<<20)
}

// echo sends bytes to ovnd/whoami, half-closes, and expects them back.
func echo(t *testing.T, c net.Conn, size int) {
	sent := make([]byte, size)
	rand.Read(sent)
	go func() {
		c.Write(sent)
		c.(interface{ CloseWrite() error }).CloseWrite()
	}()
	if got, err := io.ReadAll(c); err != nil || !bytes.HasSuffix(got, sent) {
		t.Errorf("%d of %d bytes came back, error %v", len(got), len(sent), err)
	}
}

func TestRoundRobin(t *testing.T) {
	parallelWithManager(t)
	// On a busy machine a task may lose its head start. Then a new guest tries again.
	eventually.Within(patience).NoError(t, "the tasks take turns", func() error {
		n := join(t, ovnet.Config{})
		defer n.Close()
		var order []string
		for range 15 {
			order = append(order, dial(t, n, "tcp", "web:http").RemoteAddr().(*net.TCPAddr).IP.String())
		}
		tasks := must(n.Resolver().LookupHost(t.Context(), "tasks.web"))
		slices.Sort(tasks)
		if !slices.Equal(order, slices.Repeat(order[:3], 5)) || !slices.Equal(slices.Sorted(slices.Values(order[:3])), tasks) {
			return fmt.Errorf("connections went to %v, want %v in turn", order, tasks)
		}
		return nil
	})
}

// TestRetry: a task that refuses a connection passes its turn to the next.
func TestRetry(t *testing.T) {
	parallelWithManager(t)
	_, token := invite("back")
	n := join(t, ovnet.Config{Token: token})
	for _, addr := range []string{"db:71", "db:71", "db:72", "db:72", "tasks.db:71", "tasks.db:72"} {
		line := must(bufio.NewReader(dial(t, n, "tcp", addr)).ReadString('\n'))
		if want := "task=db." + addr[len(addr)-1:]; !strings.Contains(line, want) {
			t.Errorf("%s answers %q, want %s", addr, line, want)
		}
	}
}

func TestDialErrors(t *testing.T) {
	parallelWithManager(t)
	n := join(t, ovnet.Config{})
	expect(t, "closed port", second(n.Dial("tcp", "web:81")), syscall.ECONNREFUSED)
	expect(t, "service without tasks", second(n.Dial("tcp", "idle:80")), syscall.ECONNREFUSED)
	expect(t, "address outside", second(n.Dial("tcp", managerAddr)), syscall.ENETUNREACH)
	expect(t, "IPv6", second(n.Dial("tcp6", "web:80")), net.UnknownNetworkError("tcp6"))
	expectText(t, "no port", second(n.Dial("tcp", "web")), "missing port")
	for _, name := range []string{"nonesuch", "db", "localhost", "example.com"} {
		if err := notFound(second(n.Dial("tcp", name+":80"))); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
	c := dial(t, n, "udp", "web:81")
	must(c.Write([]byte("x")))
	expect(t, "closed UDP port", read(c), syscall.ECONNREFUSED)

	unused := c.LocalAddr().(*net.UDPAddr).AddrPort().Addr().As4()
	unused[3] = 250
	silent := netip.AddrPortFrom(netip.AddrFrom4(unused), 80).String()
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	err := second(n.DialContext(ctx, "tcp", silent))
	expect(t, "deadline", err, context.DeadlineExceeded)
	if timeout, ok := errors.AsType[net.Error](err); !ok || !timeout.Timeout() {
		t.Errorf("%v is no timeout", err)
	}
	ctx, cancel = context.WithCancel(t.Context())
	time.AfterFunc(20*time.Millisecond, cancel)
	expect(t, "cancellation", second(n.DialContext(ctx, "tcp", silent)), context.Canceled)
	time.AfterFunc(20*time.Millisecond, func() { n.Close() })
	expect(t, "Close", second(n.Dial("tcp", silent)), net.ErrClosed)
}

func TestResolver(t *testing.T) {
	parallelWithManager(t)
	r := join(t, ovnet.Config{}).Resolver()
	vip := must(r.LookupHost(t.Context(), "WEB.front"))
	if names, err := r.LookupAddr(t.Context(), vip[0]); err != nil || len(vip) != 1 || names[0] != "web.front." {
		t.Errorf("web is %v, which is %v, error %v", vip, names, err)
	}
	if _, records, err := r.LookupSRV(t.Context(), "80", "tcp", "tasks.web"); len(records) != 3 || records[0].Port != 80 {
		t.Errorf("tasks.web has the SRV records %v, error %v", records, err)
	}
	for _, name := range []string{"nonesuch", "db", "example.com"} {
		if err := notFound(second(r.LookupHost(t.Context(), name))); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestListen(t *testing.T) {
	parallelWithManager(t)
	client, server := join(t, ovnet.Config{}), join(t, ovnet.Config{})
	first, other := listen(t, server, client, "shop:80"), must(server.Listen("tcp", "shop:0"))
	if a, b := first.Addr().(*net.TCPAddr), other.Addr().(*net.TCPAddr); !a.IP.Equal(b.IP) || b.Port == 0 {
		t.Errorf("listeners of one name are at %v and %v", a, b)
	}
	expect(t, "port in use", second(server.Listen("tcp", "shop:80")), syscall.EADDRINUSE)
	expect(t, "chosen address", second(server.Listen("tcp", "10.0.0.250:80")), syscall.EADDRNOTAVAIL)
	expectText(t, "name of a service", second(server.Listen("tcp", "web:80")), "service")
	expectText(t, "name of another guest", second(client.Listen("tcp", "shop:81")), "shop")
	expectText(t, "name with dots", second(server.Listen("tcp", "shop.example.com:80")), "network front")

	// The name lasts until its last listener is closed. Connections outlive it.
	other.Close()
	c := dial(t, client, "tcp", "shop:80")
	accepted := must(first.Accept())
	first.Close()
	expect(t, "Accept after Close", second(first.Accept()), net.ErrClosed)
	eventually.Within(patience).NoError(t, "the name is gone", func() error { return notFound(second(client.Resolver().LookupHost(t.Context(), "shop"))) })
	must(accepted.Write([]byte("bye")))
	accepted.Close()
	if got, err := io.ReadAll(c); err != nil || string(got) != "bye" {
		t.Errorf("read %q after the listener's Close, error %v", got, err)
	}
	listen(t, client, server, "shop:80")

	unnamed := must(server.Listen("tcp", ":80"))
	for _, n := range []*ovnet.Net{client, server} {
		c := dial(t, n, "tcp", unnamed.Addr().String())
		if from := must(unnamed.Accept()).RemoteAddr(); from.String() != c.LocalAddr().String() {
			t.Errorf("the connection of %v comes from %v", c.LocalAddr(), from)
		}
	}
}

// ask sends a datagram to ovnd/whoami, and returns its description of itself.
func ask(c net.PacketConn, to net.Addr, size int) (string, error) {
	sent, buf := strings.Repeat("x", size), make([]byte, 2*size+1000)
	if _, err := c.WriteTo([]byte(sent), to); err != nil {
		return "", err
	}
	n, from, err := c.ReadFrom(buf)
	who, ok := strings.CutSuffix(string(buf[:n]), sent)
	if err == nil && (!ok || from.String() != to.String()) {
		err = fmt.Errorf("%d bytes to %v were answered by %v with %.100q", size, to, from, buf[:n])
	}
	return who, err
}

func udpAddr(t *testing.T, n *ovnet.Net, name string) net.Addr {
	return net.UDPAddrFromAddrPort(netip.AddrPortFrom(must(n.Resolver().LookupNetIP(t.Context(), "ip", name))[0], 7))
}

func TestListenPacket(t *testing.T) {
	parallelWithManager(t)
	n := join(t, ovnet.Config{})
	c := must(n.ListenPacket("udp", "stats:8125"))
	c.SetDeadline(time.Now().Add(patience))
	vip := udpAddr(t, n, "web")
	if small, fragmented := must(ask(c, vip, 1)), must(ask(c, vip, 5000)); small != fragmented {
		t.Errorf("one flow reached %q and %q", small, fragmented)
	}
	for _, task := range must(n.Resolver().LookupNetIP(t.Context(), "ip", "tasks.web")) {
		must(ask(c, net.UDPAddrFromAddrPort(netip.AddrPortFrom(task, 7)), 1))
	}
	expect(t, "address outside", second(c.WriteTo(nil, &net.UDPAddr{IP: net.IPv4(127, 0, 0, 2), Port: 7})), syscall.ENETUNREACH)

	sender := dial(t, n, "udp", "stats:8125")
	must(sender.Write([]byte("hits:1|c")))
	buf := make([]byte, 4)
	if size, from, err := c.ReadFrom(buf); err != nil || string(buf[:size]) != "hits" || from.String() != sender.LocalAddr().String() {
		t.Errorf("read %q from %v, error %v", buf[:size], from, err)
	}
	c.Close()
	_, _, err := c.ReadFrom(buf)
	expect(t, "ReadFrom after Close", err, net.ErrClosed)
}

// TestDatagramsFollowService: UDP sockets outlive the task that they began with.
func TestDatagramsFollowService(t *testing.T) {
	parallelWithManager(t)
	n := join(t, ovnet.Config{})
	connected, unconnected, vip := dial(t, n, "udp", "moving:7"), must(n.ListenPacket("udp", ":0")), udpAddr(t, n, "moving")
	sockets := []net.PacketConn{unconnected, asPacketConn{unconnected, connected}}
	answers := make([]string, len(sockets))
	answeredByNewTask := func() {
		for i, c := range sockets {
			eventually.Within(patience).NoError(t, "a new task answers", func() error {
				c.SetReadDeadline(time.Now().Add(200 * time.Millisecond))
				who, err := ask(c, vip, 1)
				if err != nil || who == answers[i] {
					return fmt.Errorf("socket %d: answer %q, error %v", i, who, err)
				}
				answers[i] = who
				return nil
			})
		}
	}
	answeredByNewTask()
	ovnd("service", "update", "-d", "--force", "--update-order", "start-first", "moving")
	answeredByNewTask()
}

// An asPacketConn lets ask use a connected socket.
type asPacketConn struct {
	net.PacketConn
	c net.Conn
}

func (p asPacketConn) SetReadDeadline(t time.Time) error         { return p.c.SetReadDeadline(t) }
func (p asPacketConn) WriteTo(b []byte, _ net.Addr) (int, error) { return p.c.Write(b) }

func (p asPacketConn) ReadFrom(b []byte) (int, net.Addr, error) {
	n, err := p.c.Read(b)
	return n, p.c.RemoteAddr(), err
}

func TestGRPC(t *testing.T) {
	parallelWithManager(t)
	client, guest := join(t, ovnet.Config{}), join(t, ovnet.Config{})
	server, state := grpc.NewServer(), health.NewServer()
	defer server.Stop()
	grpc_health_v1.RegisterHealthServer(server, state)
	go server.Serve(listen(t, guest, client, "rpc:50051"))

	conn := must(grpc.NewClient("passthrough:///rpc:50051", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) { return client.DialContext(ctx, "tcp", addr) })))
	defer conn.Close()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	stream := must(grpc_health_v1.NewHealthClient(conn).Watch(ctx, &grpc_health_v1.HealthCheckRequest{}))
	before := must(stream.Recv()).GetStatus()
	state.Shutdown()
	if after := must(stream.Recv()).GetStatus(); before.String() != "SERVING" || after.String() != "NOT_SERVING" {
		t.Errorf("the stream had %v and %v", before, after)
	}
}
