package netstack

import (
	"errors"
	"io"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/tcp/splice"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// hostPairOf returns both ends of a connection of the kernel.
func hostPairOf(t *testing.T) (a, b *net.TCPConn) {
	t.Helper()
	l, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: loopback.AsSlice()})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	c, err := net.Dial("tcp4", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	if b, err = l.AcceptTCP(); err != nil {
		t.Fatal(err)
	}
	a = c.(*net.TCPConn)
	for _, c := range []*net.TCPConn{a, b} {
		t.Cleanup(func() { c.Close() })
		_ = c.SetDeadline(time.Now().Add(testTimeout))
	}
	return a, b
}

// TestServerEndsFirst: a client that is silent until the server has closed its direction
// can still send, and its reset arrives as a reset.
func TestServerEndsFirst(t *testing.T) {
	o := newOutlet(t, EgressConfig{HostLoopback: true})
	type result struct {
		data []byte
		err  error
	}
	results := make(chan result)
	at := serve(t, func(c *net.TCPConn) {
		defer c.Close()
		_, _ = c.Write([]byte("hello"))
		_ = c.CloseWrite()
		data, err := io.ReadAll(c)
		results <- result{data, err}
	})
	for _, reset := range []bool{false, true} {
		c, err := o.dial(at)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := io.ReadAll(c); string(got) != "hello" || err != nil {
			t.Fatalf("the client read %q and %v", got, err)
		}
		want := result{data: []byte("late")}
		if reset {
			want = result{err: syscall.ECONNRESET}
			for _, ep := range o.sandbox.RegisteredEndpoints() {
				ep.Abort()
			}
		} else {
			_, _ = c.Write(want.data)
			_ = c.Close()
		}
		if got := <-results; string(got.data) != string(want.data) || !errors.Is(got.err, want.err) {
			t.Errorf("the server read %q and %v, want %q and %v", got.data, got.err, want.data, want.err)
		}
		eventually.Within(testTimeout).True(t, "no connection is open", func() bool { return o.Stats().Active == 0 })
	}
}

// TestPendingBytes: data, an empty buffer, the end and a reset are told apart, and no data
// is consumed.
func TestPendingBytes(t *testing.T) {
	pending := func(c *net.TCPConn) (n int, err error) {
		raw, _ := c.SyscallConn()
		_ = raw.Control(func(fd uintptr) { n, err = pendingBytes(int(fd)) })
		return n, err
	}
	c, peer := hostPairOf(t)
	if n, err := pending(c); n != 0 || !errors.Is(err, errSocketWaits) {
		t.Errorf("empty socket: %d bytes, error %v", n, err)
	}
	_, _ = peer.Write([]byte("ab"))
	_, _ = peer.Write([]byte("c"))
	_ = peer.CloseWrite()
	eventually.Within(testTimeout).True(t, "three bytes are pending", func() bool { n, err := pending(c); return n == 3 && err == nil })
	if got, err := io.ReadAll(c); string(got) != "abc" || err != nil {
		t.Errorf("read %q and %v", got, err)
	}
	if n, err := pending(c); n != 0 || !errors.Is(err, io.EOF) {
		t.Errorf("at the end: %d bytes, error %v", n, err)
	}
	c, peer = hostPairOf(t)
	splice.Reset(peer)
	eventually.Within(testTimeout).True(t, "the reset is reported", func() bool { _, err := pending(c); return errors.Is(err, syscall.ECONNRESET) })
}

// TestAnswerBeforeReset: a client gets the answer of a server that has reset its connection, also if
// the proxy first fails to write the request.
func TestAnswerBeforeReset(t *testing.T) {
	for range 50 { // either direction may see the reset first
		client, near := hostPairOf(t)
		far, server := hostPairOf(t)
		_, _ = client.Write([]byte("request"))
		_, _ = server.Write([]byte("too large"))
		splice.Reset(server)
		Splice(near, far)
		if got, _ := io.ReadAll(client); string(got) != "too large" {
			t.Fatalf("the client read %q, want the answer", got)
		}
	}
}
