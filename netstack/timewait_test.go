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
	c, err := gonet.DialTCPWithBind(t.Context(), o.sandbox.Stack, toFull(from), toFull(to), o.sandbox.protocol())
	if err != nil {
		t.Fatal(err)
	}
	_, _ = c.Read(make([]byte, 1))
	c.Close()
	eventually(t, "the connection is in TIME-WAIT", func() bool { return hasTimeWait(o.stack) })
	o.Deliver(synFrom(from, to), 1)
	eventually(t, "the next connection is open", func() bool { return accepted.Load() == 2 })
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
	s, err := newStack(NewLink(1500, func([][]byte) {}))
	if err != nil {
		t.Fatal(err)
	}
	defer s.Destroy()
	w := &timeWaits{stack: s}
	expect := func(when string, want time.Duration) {
		t.Helper()
		var got tcpip.TCPTimeWaitTimeoutOption
		if err := s.TransportProtocolOption(tcp.ProtocolNumber, &got); err != nil || time.Duration(got) != want {
			t.Errorf("%s: TIME-WAIT lasts %v (error %v), want %v", when, time.Duration(got), err, want)
		}
	}
	fin := testSegment{flags: encap.TCPFlagFIN}.frame()[pkt.MetaLen:]
	for range 2 {
		for range maxTimeWaits {
			w.received(fin)
			w.received(testSegment{}.frame()[pkt.MetaLen:])
		}
		expect("at the limit", timeWait)
		w.received(fin)
		expect("beyond the limit", 0)
		w.tick()
	}
}

// TestReadAfterTimeWait: a connection that skips TIME-WAIT keeps the data that the server has
// not read yet.
func TestReadAfterTimeWait(t *testing.T) {
	o := newOutlet(t, EgressConfig{HostLoopback: true})
	o.waits.set(0)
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
	_, _ = io.ReadAll(c)
	eventually(t, "the connection is open", func() bool { return o.Stats().Active == 1 })
	o.conns.each(func(*egressConn) bool { return true }, func(c *egressConn) {
		raw, _ := c.far.SyscallConn()
		_ = raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_SNDBUF, 4<<10) })
	})
	const size = 300 << 10 // more than the kernel takes, less than the stack does
	if _, err := c.Write(make([]byte, size)); err != nil {
		t.Fatal(err)
	}
	_ = c.CloseWrite()
	eventually(t, "the stack has closed its end", func() bool { return len(o.stack.RegisteredEndpoints()) == 0 })
	if o.Stats().Active != 1 {
		t.Skip("the kernel has taken all data")
	}
	close(read)
	if n := <-got; n != size {
		t.Errorf("the server read %d of %d bytes", n, size)
	}
}
