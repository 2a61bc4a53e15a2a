package userstack

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"
	"golang.org/x/net/nettest"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/internal/tcp/splice"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const testTimeout = 20 * time.Second

// A cable connects two stacks.
type cable struct {
	a, b   *Stack
	cut    atomic.Bool
	supers atomic.Int64 // frames with more than one wire packet
	close  func()
}

func newCable() *cable {
	c := &cable{}
	done := make(chan struct{})
	toA, toB := make(chan []byte, 4096), make(chan []byte, 4096)
	var carriers sync.WaitGroup
	end := func(addr string, in, out chan []byte) *Stack {
		s, err := New(Config{Addr: netip.MustParsePrefix(addr), MTU: 1400, Send: func(frames [][]byte) { c.send(out, frames) }})
		if err != nil {
			panic(err)
		}
		carriers.Go(func() {
			for {
				select {
				case f := <-in:
					s.Deliver(f, 1)
				case <-done:
					return
				}
			}
		})
		return s
	}
	c.a, c.b = end("10.0.0.2/24", toA, toB), end("10.0.0.3/24", toB, toA)
	c.close = func() {
		c.a.Close()
		c.b.Close()
		close(done)
		carriers.Wait()
	}
	return c
}

func (c *cable) send(out chan []byte, frames [][]byte) {
	if c.cut.Load() {
		return
	}
	for _, f := range frames {
		if pkt.ParseMeta(f).GSOSize > 0 {
			c.supers.Add(1)
		}
		select {
		case out <- slices.Clone(f):
		default:
		}
	}
}

func connect(t *testing.T) *cable {
	t.Parallel()
	c := newCable()
	t.Cleanup(c.close)
	return c
}

// dial connects from a to a port of b.
func (c *cable) dial(network string, port uint16) (net.Conn, error) {
	conn, err := c.a.DialContext(context.Background(), network, netip.AddrPortFrom(c.b.Addr(), port))
	if err == nil {
		_ = conn.SetDeadline(time.Now().Add(testTimeout))
	}
	return conn, err
}

// pipe returns the ends of a connection from a to b.
func (c *cable) pipe() (client, server *TCPConn) {
	l := must(c.b.Listen(80))
	defer l.Close()
	return must(c.dial("tcp", 80)).(*TCPConn), must(l.Accept()).(*TCPConn)
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// expect fails unless err is a *net.OpError that matches want.
func expect(t *testing.T, what string, err, want error) {
	t.Helper()
	if _, ok := errors.AsType[*net.OpError](err); !ok || !errors.Is(err, want) {
		t.Errorf("%s: error %v, want a *net.OpError with %v", what, err, want)
	}
}

func read(c net.Conn) error {
	_, err := c.Read(make([]byte, 1))
	return err
}

func write(c net.Conn) error {
	_, err := c.Write([]byte{0})
	return err
}

func TestConn(t *testing.T) {
	t.Parallel()
	nettest.TestConn(t, func() (net.Conn, net.Conn, func(), error) {
		c := newCable()
		client, server := c.pipe()
		return client, server, c.close, client.SetDeadline(time.Time{})
	})
}

func TestErrors(t *testing.T) {
	c := connect(t)
	_, err := c.dial("tcp", 81)
	expect(t, "dial to a closed port", err, syscall.ECONNREFUSED)

	nobody := netip.MustParseAddrPort("10.0.0.9:80")
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	_, err = c.a.DialContext(ctx, "tcp", nobody)
	expect(t, "dial past the deadline", err, context.DeadlineExceeded)
	if !os.IsTimeout(err) {
		t.Errorf("%v is no timeout", err)
	}
	ctx, cancel = context.WithCancel(t.Context())
	time.AfterFunc(10*time.Millisecond, cancel)
	_, err = c.a.DialContext(ctx, "tcp", nobody)
	expect(t, "canceled dial", err, context.Canceled)

	l := must(c.b.Listen(82))
	_, err = c.b.Listen(82)
	expect(t, "second listener", err, syscall.EADDRINUSE)
	time.AfterFunc(10*time.Millisecond, func() { l.Close() })
	_, err = l.Accept()
	expect(t, "accept during Close", err, net.ErrClosed)

	client, server := c.pipe()
	_ = server.SetReadDeadline(time.Now().Add(time.Millisecond))
	expect(t, "read past the deadline", read(server), os.ErrDeadlineExceeded)
	server.Reset()
	expect(t, "read of a reset", read(client), syscall.ECONNRESET)
	expect(t, "second read of a reset", read(client), syscall.ECONNRESET)
	expect(t, "write after a reset", write(client), syscall.EPIPE)
	client.Close()
	expect(t, "read after Close", read(client), net.ErrClosed)
	expect(t, "second Close", client.Close(), net.ErrClosed)
	if client.RemoteAddr().String() != "10.0.0.3:80" || server.RemoteAddr().String() != client.LocalAddr().String() {
		t.Errorf("addresses after Close: %v and %v", client.RemoteAddr(), server.RemoteAddr())
	}

	datagrams := must(c.dial("udp", 83))
	_ = write(datagrams)
	expect(t, "UDP to a closed port", read(datagrams), syscall.ECONNREFUSED)

	client, server = c.pipe() // the port of the first listener is free again
	cause := errors.New("access has ended")
	time.AfterFunc(10*time.Millisecond, func() { c.b.CloseWithError(cause) })
	expect(t, "read while the stack closes", read(server), cause)
	expect(t, "read from a closed stack", read(client), syscall.ECONNRESET)
	_, err = c.b.Listen(80)
	expect(t, "listen on a closed stack", err, cause)
}

// TestDrain: data that was written before Close arrives, also if the link loses it first.
func TestDrain(t *testing.T) {
	c := connect(t)
	client, server := c.pipe()
	sent := make([]byte, 200<<10)
	rand.Read(sent)
	c.cut.Store(true)
	must(client.Write(sent))
	client.Close()
	c.cut.Store(false)
	c.a.Drain(t.Context())
	c.a.Close()
	if got, err := io.ReadAll(server); err != nil || !bytes.Equal(got, sent) {
		t.Errorf("received %d of %d bytes, error %v", len(got), len(sent), err)
	}
	if c.supers.Load() == 0 {
		t.Error("the stack sent no super-packet")
	}
}

func TestOwnAddressAndPing(t *testing.T) {
	c := connect(t)
	l := must(c.a.Listen(0))
	client := must(c.a.DialContext(t.Context(), "tcp", l.Addr().(*net.TCPAddr).AddrPort()))
	go func() {
		_, _ = client.Write(make([]byte, 1<<20))
		client.Close()
	}()
	if n, err := io.Copy(io.Discard, must(l.Accept())); n != 1<<20 || err != nil {
		t.Errorf("received %d bytes from the stack's own address, error %v", n, err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	for _, to := range []netip.Addr{c.a.Addr(), c.b.Addr()} {
		if _, err := c.a.Ping(ctx, to, 1400); err != nil {
			t.Errorf("ping %s: %v", to, err)
		}
	}
	_ = write(must(c.a.DialContext(ctx, "udp", netip.MustParseAddrPort("10.0.0.9:80"))))
	must(c.a.Ping(ctx, c.b.Addr(), 0))
	if drops := c.b.Drops(); len(drops) != 1 || drops["wrong_address"] != 1 {
		t.Errorf("drops %v, want one packet for another address", drops)
	}
}

func TestForward(t *testing.T) {
	c := connect(t)
	streams := must(net.Listen("tcp", "127.0.0.1:0"))
	defer streams.Close()
	datagrams := must(net.ListenPacket("udp", "127.0.0.1:0"))
	defer datagrams.Close()
	targets := map[string]string{"tcp": streams.Addr().String(), "udp": datagrams.LocalAddr().String()}
	c.b.Forward(func(ctx context.Context, network string, port uint16) (net.Conn, error) {
		if port != 80 {
			return nil, syscall.ECONNREFUSED
		}
		return new(net.Dialer).DialContext(ctx, network, targets[network])
	})
	_, err := c.dial("tcp", 81)
	expect(t, "dial to a port whose target refuses", err, syscall.ECONNREFUSED)

	sent := make([]byte, 3<<20)
	rand.Read(sent)
	client, server := must(c.dial("tcp", 80)), must(streams.Accept())
	go func(server net.Conn) { // answers after the half-close
		all, _ := io.ReadAll(server)
		_, _ = server.Write(all)
		server.Close()
	}(server)
	must(client.Write(sent))
	_ = client.(*TCPConn).CloseWrite()
	if got, err := io.ReadAll(client); err != nil || !bytes.Equal(got, sent) {
		t.Errorf("received %d of %d bytes, error %v", len(got), len(sent), err)
	}

	client = must(c.dial("tcp", 80))
	splice.Reset(must(streams.Accept()))
	expect(t, "read after the target's reset", read(client), syscall.ECONNRESET)

	flow, buf := must(c.dial("udp", 80)), make([]byte, 8000)
	for _, size := range []int{1, 0, 5000} {
		must(flow.Write(sent[:size]))
		n, from, _ := datagrams.ReadFrom(buf)
		must(datagrams.WriteTo(buf[:n], from))
		if n, err := flow.Read(buf); err != nil || !bytes.Equal(buf[:n], sent[:size]) {
			t.Errorf("datagram of %d bytes returned with %d, error %v", size, n, err)
		}
	}

	refusedFlow := must(c.dial("udp", 81))
	must(refusedFlow.Write(nil))
	expect(t, "a datagram to a port whose target refuses", read(refusedFlow), syscall.ECONNREFUSED)

	own := must(c.b.DialContext(t.Context(), "udp", netip.AddrPortFrom(c.b.Addr(), 80))) // a sidecar that is its own backend
	must(own.Write([]byte("x")))
	n, from, _ := datagrams.ReadFrom(buf)
	must(datagrams.WriteTo(buf[:n], from))
	_ = own.SetReadDeadline(time.Now().Add(time.Minute))
	must(own.Read(buf))

	client, server = must(c.dial("tcp", 80)), must(streams.Accept())
	defer server.Close()
	_ = write(client)
	_ = read(server)
	c.b.Close()
	expect(t, "the client's read after Close", read(client), syscall.ECONNRESET)
	if runtime.GOOS != "windows" { // under Wine a linger of 0 arrives as an orderly end
		expect(t, "the target's read after Close", read(server), syscall.ECONNRESET)
	}
	if n := c.b.Forwarded(); n != 0 {
		t.Errorf("%d forwarded connections after Close", n)
	}
}

// TestCloseDuringHandshake: Close does not wait for a client that has disappeared.
func TestCloseDuringHandshake(t *testing.T) {
	c := connect(t)
	dialed := make(chan struct{})
	c.b.Forward(func(context.Context, string, uint16) (net.Conn, error) {
		c.cut.Store(true)
		close(dialed)
		target, _ := net.Pipe()
		return target, nil
	})
	go func() { _, _ = c.dial("tcp", 80) }()
	<-dialed
	time.Sleep(10 * time.Millisecond) // both orders must work; this one is harder
	begin := time.Now()
	c.b.Close()
	if took := time.Since(begin); took > 5*time.Second {
		t.Errorf("Close took %v", took)
	}
}
