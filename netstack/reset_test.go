package netstack

import (
	"crypto/rand"
	"errors"
	"io"
	"net"
	"net/netip"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/policy/allowlist"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// fill writes until c accepts no more data.
func fill(c net.Conn) {
	for b := make([]byte, 64<<10); ; {
		_ = c.SetWriteDeadline(time.Now().Add(10 * time.Millisecond))
		if _, err := c.Write(b); err != nil {
			return
		}
	}
}

// TestResetWhileFull: a reset by the sandbox reaches the server as a reset, even if
// both directions are blocked. The direction that notices it second must not treat
// it as a normal end.
func TestResetWhileFull(t *testing.T) {
	o := newOutlet(t, EgressConfig{HostLoopback: true})
	full, got := make(chan struct{}), make(chan error)
	at := serve(t, func(c *net.TCPConn) {
		defer c.Close()
		fill(c)
		full <- struct{}{}
		_, err := c.Read(make([]byte, 1))
		got <- err
	})
	for i := range 30 {
		if _, err := o.dial(at); err != nil {
			t.Fatal(err)
		}
		<-full
		for _, ep := range o.sandbox.RegisteredEndpoints() {
			ep.Abort()
		}
		if err := <-got; !errors.Is(err, syscall.ECONNRESET) {
			t.Fatalf("after reset %d the server got %v, want ECONNRESET", i, err)
		}
	}
}

// TestVIPResetWhileFull is TestResetWhileFull for a connection to a VIP.
func TestVIPResetWhileFull(t *testing.T) {
	l := newLAN(t)
	h := l.addBackend("10.10.0.11")
	full, got := make(chan struct{}), make(chan error)
	serveTCP(t, h, 80, func(c net.Conn) {
		fill(c)
		full <- struct{}{}
		_, err := c.Read(make([]byte, 1))
		got <- err
	})
	client := l.addHost("10.10.0.20")
	l.publish()
	for i := range 30 {
		if _, err := dialVIP(t, client, 80); err != nil {
			t.Fatal(err)
		}
		<-full
		for _, ep := range client.RegisteredEndpoints() {
			ep.Abort()
		}
		if err := <-got; err == nil || !strings.Contains(err.Error(), "reset") {
			t.Fatalf("after reset %d the backend got %v, want a reset", i, err)
		}
	}
}

// TestResetWhileSilent: a connection ends when the sandbox resets it, even if the
// server neither reads nor writes and its buffers are full.
func TestResetWhileSilent(t *testing.T) {
	t.Parallel() // mostly waiting
	o := newOutlet(t, EgressConfig{HostLoopback: true})
	end := make(chan struct{})
	defer close(end)
	c, err := o.dial(serve(t, func(c *net.TCPConn) { <-end; _ = c.Close() }))
	if err != nil {
		t.Fatal(err)
	}
	fill(c)
	for _, ep := range o.sandbox.RegisteredEndpoints() {
		ep.Abort()
	}
	eventually.Within(testTimeout).True(t, "no connection is open", func() bool { return o.Stats().Active == 0 })
}

// TestVIPResetWhileSilent is TestResetWhileSilent for a connection to a VIP.
func TestVIPResetWhileSilent(t *testing.T) {
	t.Parallel() // mostly waiting
	l := newLAN(t)
	h := l.addBackend("10.10.0.11")
	end := make(chan struct{})
	defer close(end)
	serveTCP(t, h, 80, func(net.Conn) { <-end })
	client := l.addHost("10.10.0.20")
	l.publish()
	c, err := dialVIP(t, client, 80)
	if err != nil {
		t.Fatal(err)
	}
	fill(c)
	for _, ep := range client.RegisteredEndpoints() {
		ep.Abort()
	}
	eventually.Within(testTimeout).True(t, "no connection is open", func() bool { return l.b.Stats().Active == 0 })
}

func TestDownloadOfEndedTaskIsReset(t *testing.T) {
	t.Parallel() // mostly waiting
	table := new(allowlist.Table)
	remove := table.Add(netip.MustParseAddr("172.18.0.2"), allowlist.NewGuard(allowlist.Config{Owner: new(flowlog.Owner)}), nil)
	o := newOutlet(t, EgressConfig{HostLoopback: true, Guards: table})
	ended := make(chan error, 1)
	c := must(o.dial(serve(t, func(c *net.TCPConn) {
		defer c.Close()
		ended <- second(io.Copy(c, rand.Reader))
	})))
	must(c.Read(make([]byte, 1)))
	o.resetUnreachableClients()
	must(io.CopyN(io.Discard, c, 4<<20))
	remove()
	eventually.Within(testTimeout).True(t, "the server's write fails", func() bool { return len(ended) > 0 })
}

// The server writes to a task that has ended, and only then reads its upload.
func TestUploadOfEndedTaskArrives(t *testing.T) {
	table := new(allowlist.Table)
	remove := table.Add(netip.MustParseAddr("172.18.0.2"), allowlist.NewGuard(allowlist.Config{Owner: new(flowlog.Owner)}), nil)
	o := newOutlet(t, EgressConfig{HostLoopback: true, Guards: table})
	accepted := make(chan *net.TCPConn, 1)
	c := must(o.dial(serve(t, func(c *net.TCPConn) { accepted <- c; <-t.Context().Done() })))
	server := <-accepted
	defer server.Close()
	var conn *egressConn
	await := func(what string, is func() bool) { eventually.Within(testTimeout).True(t, what, is) }
	await("the connection", func() bool {
		o.conns.each(func(*egressConn) bool { return true }, func(c *egressConn) { conn = c })
		return conn != nil
	})
	_ = server.SetReadBuffer(16 << 10)
	const size = 100 << 10
	must(c.Write(make([]byte, size)))
	_ = c.Close()
	await("the task's FIN", func() bool { return stacklink.StatusOf(conn.ep).HasFIN })
	o.sandbox.DisableNIC(stacklink.NIC)
	remove()
	must(server.Write([]byte("go on")))
	await("the server's message", func() bool { return stacklink.HasUnackedData(conn.ep) })
	o.resetUnreachableClients()
	if n, err := io.Copy(io.Discard, server); n != size || err != nil {
		t.Errorf("%d of %d bytes: %v", n, size, err)
	}
}
