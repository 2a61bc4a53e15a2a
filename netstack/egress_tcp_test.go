package netstack

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// slowServer returns a listener that answers no SYN until it has accepted connections, like a
// server that is far away, and its address for sandboxes.
func slowServer(t *testing.T) (*net.TCPListener, netip.AddrPort) {
	t.Helper()
	l, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: loopback.AsSlice()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	fillBacklog(t, l)
	return l, netip.AddrPortFrom(gateway.Addr(), l.Addr().(*net.TCPAddr).AddrPort().Port())
}

// A dialResult is the result of a sandbox's dial.
type dialResult struct {
	conn *gonet.TCPConn
	err  error
}

// beginDial dials from the sandbox, and returns when the egress waits for the server.
func (o *outlet) beginDial(to netip.AddrPort) <-chan dialResult {
	o.t.Helper()
	result := make(chan dialResult, 1)
	go func() {
		c, err := o.dial(to)
		result <- dialResult{c, err}
	}()
	eventually.Within(testTimeout).True(o.t, "the egress waits for the server", func() bool { _, sockets := o.loop.count(); return sockets == 1 })
	return result
}

// TestEgressWaitsForServer: the client's handshake waits for a server that answers late, while
// other connections go on.
func TestEgressWaitsForServer(t *testing.T) {
	t.Parallel() // waits for a repeated SYN
	o := newOutlet(t, EgressConfig{HostLoopback: true})
	l, at := slowServer(t)
	result := o.beginDial(at)
	o.exchange(serve(t, echoAndClose), []byte("meanwhile"))
	select {
	case r := <-result:
		t.Fatalf("the dial ended before the server answered: %v", r.err)
	default:
	}
	go func() {
		for c, err := l.AcceptTCP(); err == nil; c, err = l.AcceptTCP() {
			go echoAndClose(c)
		}
	}()
	r := <-result
	if r.err != nil {
		t.Fatal(r.err)
	}
	_, _ = r.conn.Write([]byte("late"))
	_ = r.conn.CloseWrite()
	if got, err := io.ReadAll(r.conn); string(got) != "late" || err != nil {
		t.Errorf("read %q and %v", got, err)
	}
	r.conn.Close()
	o.idle()
}

// TestEgressLateRefusal: a refusal that comes late is a refusal for the client too.
func TestEgressLateRefusal(t *testing.T) {
	t.Parallel() // waits for a repeated SYN
	o := newOutlet(t, EgressConfig{HostLoopback: true})
	l, at := slowServer(t)
	result := o.beginDial(at)
	l.Close()
	if r := <-result; r.err == nil || !strings.Contains(r.err.Error(), "refused") {
		t.Errorf("dial: %v, want a refusal", r.err)
	}
	o.idle()
}

// TestEgressDialTimeout: the egress gives up a silent server, and does not answer the client.
func TestEgressDialTimeout(t *testing.T) {
	o := newOutlet(t, EgressConfig{HostLoopback: true, DialTimeout: 20 * time.Millisecond})
	_, at := slowServer(t)
	o.Deliver(synFrom(netip.AddrPortFrom(o.sandbox.addr, 4242), at), 1)
	eventually.Within(testTimeout).True(t, "the dial times out", func() bool { return o.Stats().Timeouts == 1 })
	o.idle()
	if sent := o.Stats().Link.Out; sent != 0 {
		t.Errorf("the egress sent %d packets, want none", sent)
	}
}

// TestEgressEndsWhileDialing: Run does not wait for a silent server.
func TestEgressEndsWhileDialing(t *testing.T) {
	e, err := NewEgress(EgressConfig{Gateway: gateway, MTU: 1500, HostLoopback: true, DialTimeout: time.Hour, Send: func([][]byte) {}})
	if err != nil {
		t.Fatal(err)
	}
	_, at := slowServer(t)
	e.Deliver(synFrom(netip.MustParseAddrPort("172.18.0.2:4242"), at), 1)
	eventually.Within(testTimeout).True(t, "the egress waits for the server", func() bool { _, sockets := e.loop.count(); return sockets == 1 })
	ended := make(chan error, 1)
	go func() { ended <- e.Run(noWait) }()
	select {
	case err = <-ended:
	case <-time.After(testTimeout):
		err = context.DeadlineExceeded
	}
	if st := e.Stats(); errors.Is(err, context.DeadlineExceeded) || st.Dialing != 0 {
		t.Errorf("Run returned %v with the counters %+v, want no dial", err, st)
	}
}
