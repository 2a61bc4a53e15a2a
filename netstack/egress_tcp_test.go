package netstack

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/netstack/stacklink"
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

func TestGatewayLeadsToMachine(t *testing.T) {
	server := serve(t, func(c *net.TCPConn) {
		defer c.Close()
		fmt.Fprintln(c, c.RemoteAddr().(*net.TCPAddr).IP)
		io.Copy(io.Discard, c)
	})
	o := newOutlet(t, EgressConfig{
		Machine: func(uint8, uint16) netip.Addr { return loopback }, IsVTEP: func(to netip.AddrPort) bool { return to == server },
	})
	var logged strings.Builder
	o.log = slog.New(slog.NewTextHandler(&logged, nil))
	wantError(t, second(o.dial(closedPort(t))), "refused")
	_, permitted := o.Permits(encap.ProtocolUDP, server)
	prints(t, "UDP to a VTEP", "false", permitted)
	prints(t, "source", clientaddr.GatewayAddr.String(), request(t, must(o.dial(server)), "?"))
	o.stop()
	prints(t, "hints in the log", "1", strings.Count(logged.String(), "--host-loopback"))
}

func TestEgressProbesLastingConnections(t *testing.T) {
	t.Parallel() // waits for Run
	o := newOutlet(t, EgressConfig{HostLoopback: true})
	must(o.dial(serve(t, echoAndClose)))
	awaitText(t, "options of both ends", fmt.Sprint([]any{true, 1, 1, 120, 30, stacklink.KeepAliveProbes}), func() any {
		var got []any
		o.conns.each(func(*egressConn) bool { return true }, func(c *egressConn) {
			option := func(level, name int) int { return must(unix.GetsockoptInt(c.socket.raw.fd, level, name)) }
			got = []any{
				c.ep.SocketOptions().GetKeepAlive(), option(unix.SOL_SOCKET, unix.SO_KEEPALIVE), option(unix.SOL_SOCKET, unix.SO_REUSEADDR),
				option(unix.SOL_TCP, unix.TCP_KEEPIDLE), option(unix.SOL_TCP, unix.TCP_KEEPINTVL), option(unix.SOL_TCP, unix.TCP_KEEPCNT),
			}
		})
		return got
	})
}

// heldClient returns a host whose handshakes stay incomplete until release is called.
func heldClient(t *testing.T, addr string, deliver func([]byte, int)) (h *host, release func()) {
	var released atomic.Bool
	return newHost(t, addr, 1450, func(frames [][]byte) {
		if _, segment, _ := parseSegment(frames[0][pkt.MetaLen:]); released.Load() || isSYN(segment) {
			carryTo(deliver, frames)
		}
	}), func() { released.Store(true) }
}

func TestConnectionIsForbiddenDuringHandshake(t *testing.T) {
	completeAndFail := func(c net.Conn, release func()) {
		release()
		eventually.Within(testTimeout).True(t, "a reset", func() bool { return second(c.Write([]byte("x"))) != nil })
	}
	for want, byList := range map[string]bool{"[1 0 0]": true, "[0 1 0]": false} {
		o, limit := newLimitedOutlet(t)
		var release func()
		o.sandbox, release = heldClient(t, "172.18.0.2", o.Deliver)
		c := must(o.dial(serve(t, echoAndClose)))
		if byList {
			limit("a.test")
		} else {
			o.conns.close()
		}
		completeAndFail(c, release)
		st := o.Stats()
		prints(t, "refused, beyond the limit and established", want, []uint64{st.Refused, st.OverCap, st.Connections})
	}
	l := newLAN(t)
	serveTCP(t, l.addBackend("10.10.0.11"), 80, echo)
	l.publish()
	client, release := heldClient(t, "10.10.0.20", func(frame []byte, _ int) { l.forward([][]byte{frame}) })
	l.plug(client.link.Deliver, client.addr)
	c := must(dialVIP(t, client, 80))
	l.b.conns.close()
	completeAndFail(c, release)
}

// A client gets no answer after an unknown error, so that it repeats its SYN.
func TestEgressDialFailsOddly(t *testing.T) {
	e, to := newRawEgress(t, EgressConfig{HostLoopback: true}), closedPort(t)
	failing(t, unix.SYS_CONNECT, unix.EIO, func(t *testing.T) {
		// The call fails only on this thread, so this thread has to run the loop. A timer may have claimed it.
		eventually.Within(testTimeout).True(t, "the loop is idle", e.loop.claim)
		e.Deliver(synFrom(netip.AddrPortFrom(sandbox4, 7), to), 1)
		e.loop.flush()
		prints(t, "failed, dialing and answers", "1 0 0", e.Stats().Failed, e.Stats().Dialing, len(e.answers))
	})
}
