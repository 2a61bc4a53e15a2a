package netstack

import (
	"io"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// TestEgressEndsTimeWait: a sandbox can reuse a port at once while the old connection is in
// TIME-WAIT, without a second SYN.
func TestEgressEndsTimeWait(t *testing.T) {
	l, err := net.Listen("tcp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	var accepted atomic.Int32
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			accepted.Add(1)
			_ = c.Close() // the server closes first
		}
	}()
	o := newOutlet(t, EgressConfig{HostLoopback: true})
	to := netip.AddrPortFrom(gateway.Addr(), l.Addr().(*net.TCPAddr).AddrPort().Port())
	from := netip.AddrPortFrom(o.sandbox.addr, 4242)
	c, err := gonet.DialTCPWithBind(t.Context(), o.sandbox.Stack, stacklink.ToFull(from), stacklink.ToFull(to), o.sandbox.protocol())
	if err != nil {
		t.Fatal(err)
	}
	_, _ = c.Read(make([]byte, 1))
	c.Close()
	eventually.Within(testTimeout).True(t, "the connection is in TIME-WAIT", func() bool { return hasTimeWait(o.stack) })
	o.Deliver(synFrom(from, to), 1)
	eventually.Within(testTimeout).True(t, "the next connection is open", func() bool { return accepted.Load() == 2 })
}

// hasTimeWait reports whether a connection of s is in TIME-WAIT.
func hasTimeWait(s *stack.Stack) bool {
	return slices.ContainsFunc(s.RegisteredEndpoints(), func(ep stack.TransportEndpoint) bool {
		c, ok := ep.(*tcp.Endpoint)
		return ok && c.EndpointState() == tcp.StateTimeWait
	})
}

// TestTimeWaitIsLimited: connections beyond the limit of a second skip TIME-WAIT, and those
// of the next second enter it again.
func TestTimeWaitIsLimited(t *testing.T) {
	s, err := newStack(stacklink.NewLink(1500, func([][]byte) {}), nil)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Destroy()
	w := &timeWaits{stack: s}
	expect := func(when string, want time.Duration) {
		t.Helper()
		if got := timeWaitOf(s); got != want {
			t.Errorf("%s: TIME-WAIT lasts %v, want %v", when, got, want)
		}
	}
	receive := func(flags uint16) {
		ip, segment, _ := parseSegment(testSegment{flags: flags}.frame()[pkt.MetaLen:])
		w.received(ip, segment)
	}
	for range 2 {
		for range maxTimeWaits {
			receive(encap.TCPFlagFIN)
			receive(0)
		}
		expect("at the limit", stacklink.TimeWait)
		receive(encap.TCPFlagFIN)
		expect("beyond the limit", 0)
		w.tick()
	}
}

// TestReadAfterTimeWait: a connection that skips TIME-WAIT keeps the data that the server has
// not read yet.
func TestReadAfterTimeWait(t *testing.T) {
	o := newOutlet(t, EgressConfig{HostLoopback: true})
	o.loop.waits.set(0)
	read, got := make(chan struct{}), make(chan int64)
	c, err := o.dial(serve(t, func(c *net.TCPConn) {
		defer c.Close()
		_ = c.CloseWrite()
		<-read
		n, _ := io.Copy(io.Discard, c)
		got <- n
	}))
	if err != nil {
		t.Fatal(err)
	}
	size := o.sendUnread(c)
	eventually.Within(testTimeout).True(t, "the stack has closed its end", func() bool { return len(o.stack.RegisteredEndpoints()) == 0 })
	close(read)
	if n := <-got; n != size {
		t.Errorf("the server read %d of %d bytes", n, size)
	}
}

// TestReadAfterPortReuse: a new connection from the same port discards nothing that the server of
// the earlier one has not read yet.
func TestReadAfterPortReuse(t *testing.T) {
	o := newOutlet(t, EgressConfig{HostLoopback: true})
	o.loop.waits.set(time.Hour)
	l, err := net.Listen("tcp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	to := netip.AddrPortFrom(gateway.Addr(), l.Addr().(*net.TCPAddr).AddrPort().Port())
	c, err := o.dial(to)
	if err != nil {
		t.Fatal(err)
	}
	server, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	_ = server.(*net.TCPConn).CloseWrite()
	size := o.sendUnread(c)
	eventually.Within(testTimeout).True(t, "the connection is in TIME-WAIT", func() bool { return hasTimeWait(o.stack) })
	o.Deliver(synFrom(c.LocalAddr().(*net.TCPAddr).AddrPort(), to), 1)
	next, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer next.Close()
	if n, err := io.Copy(io.Discard, server); n != size || err != nil {
		t.Errorf("the server read %d of %d bytes, error %v", n, size, err)
	}
}

// sendUnread waits for the server's FIN on the only connection. It then sends more than the
// kernel takes and less than the stack does, closes, and returns the number of bytes.
func (o *outlet) sendUnread(c *gonet.TCPConn) int64 {
	const size = 300 << 10
	_, _ = io.ReadAll(c)
	eventually.Within(testTimeout).True(o.t, "the connection is open", func() bool { return o.Stats().Active == 1 })
	o.conns.each(func(*egressConn) bool { return true }, func(c *egressConn) {
		raw, _ := c.far.SyscallConn()
		_ = raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_SNDBUF, 4<<10) })
	})
	if _, err := c.Write(make([]byte, size)); err != nil {
		o.t.Fatal(err)
	}
	_ = c.CloseWrite()
	return size
}

// TestStacksLimitTimeWait: egress and balancer count FINs, and start again each second.
func TestStacksLimitTimeWait(t *testing.T) {
	t.Parallel() // mostly waiting
	e, b := newOutlet(t, EgressConfig{}).Egress, newLAN(t).b
	for s, deliver := range map[*stack.Stack]func([]byte, int){e.stack: e.Deliver, b.stack: b.Deliver} {
		eventually.Within(testTimeout).True(t, "TIME-WAIT is off", func() bool {
			for range maxTimeWaits {
				deliver(testSegment{to: 2, flags: encap.TCPFlagFIN | encap.TCPFlagRST}.frame(), 1)
			}
			return timeWaitOf(s) == 0
		})
		eventually.Within(testTimeout).True(t, "TIME-WAIT is on again", func() bool { return timeWaitOf(s) == stacklink.TimeWait })
	}
}

// timeWaitOf returns how long connections of s that end now stay in TIME-WAIT.
func timeWaitOf(s *stack.Stack) time.Duration {
	var option tcpip.TCPTimeWaitTimeoutOption
	_ = s.TransportProtocolOption(tcp.ProtocolNumber, &option)
	return time.Duration(option)
}
