package netstack

import (
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/policy"
	"github.com/ovnd/ovnd/internal/policy/allowlist"
	"github.com/ovnd/ovnd/internal/tcp/splice"
)

// newLimitedOutlet returns an outlet whose sandbox has no list until limit is called.
func newLimitedOutlet(t *testing.T) (o *outlet, limit func(format string, args ...any)) {
	table, guard := new(allowlist.Table), allowlist.NewGuard(allowlist.Config{Owner: new(flowlog.Owner)})
	table.Add(netip.MustParseAddr("172.18.0.2"), guard, nil)
	return newOutlet(t, EgressConfig{HostLoopback: true, Guards: table}), func(format string, args ...any) {
		if err := guard.Set(policy.Egress{Limited: true, Hosts: fmt.Sprintf(format, args...)}); err != nil {
			t.Fatal(err)
		}
	}
}

func clientHello(name string) []byte {
	near, far := net.Pipe()
	defer far.Close()
	go func() { _ = tls.Client(near, &tls.Config{ServerName: name}).Handshake() }()
	b := make([]byte, 16<<10)
	n, _ := far.Read(b)
	return b[:n]
}

func TestEgressChecksTLSNames(t *testing.T) {
	o, limit := newLimitedOutlet(t)
	received := make(chan []byte)
	server := serve(t, func(c *net.TCPConn) {
		defer c.Close()
		b, _ := io.ReadAll(c)
		received <- b
	})
	send := func(stream []byte, cuts ...int) []byte {
		c, err := o.dial(server)
		if err != nil {
			t.Fatal(err)
		}
		go func() {
			last := 0
			for _, cut := range cuts {
				c.Write(stream[last:cut])
				last = cut
				time.Sleep(5 * time.Millisecond) // so that the egress mostly reads the parts one by one
			}
			c.Write(stream[last:])
			c.CloseWrite()
		}()
		return <-received
	}
	listed, other := clientHello("a.test"), clientHello("b.test")
	if part := other[:300]; !bytes.Equal(send(part, 1, 20), part) || !bytes.Equal(send(other, 1, 20), other) {
		t.Error("a sandbox without a list is limited")
	}
	limit("%s, a.test:%d", server, server.Port())
	bulk := bytes.Repeat([]byte("0123456789"), 500_000)
	for _, stream := range [][]byte{slices.Concat(listed, bulk), bulk, {22, 0, 0, 0}} {
		for _, cuts := range [][]int{nil, {1, 3}} {
			if got := send(stream, cuts...); !bytes.Equal(got, stream) {
				t.Errorf("%d of %d bytes have arrived", len(got), len(stream))
			}
		}
	}
	for _, stream := range [][]byte{other, slices.Concat(other, bulk), other[:len(other)-1]} {
		for _, cuts := range [][]int{nil, {1, 20, 300}} {
			if got := send(stream, cuts...); len(got) > 0 {
				t.Errorf("%d bytes of a ClientHello for another name have left", len(got))
			}
		}
	}
}

func TestEgressListEndsFlows(t *testing.T) {
	o, limit := newLimitedOutlet(t)
	echo := func(c *net.TCPConn) { defer c.Close(); io.Copy(c, c) }
	kept, dropped, datagrams := serve(t, echo), serve(t, echo), echoUDP(t)
	echoes := func(c net.Conn) bool {
		c.Write([]byte("x"))
		_, err := c.Read(make([]byte, 1))
		return err == nil
	}
	conns := []net.Conn{o.datagrams(datagrams)}
	for _, to := range []netip.AddrPort{dropped, kept} {
		c, err := o.dial(to)
		if err != nil {
			t.Fatal(err)
		}
		conns = append(conns, c)
	}
	if slices.ContainsFunc(conns, func(c net.Conn) bool { return !echoes(c) }) {
		t.Fatal("no echo without a list")
	}
	limit("%s", kept)
	conns[0].SetDeadline(time.Now().Add(100 * time.Millisecond)) // gVisor ignores "prohibited"
	if got := []bool{echoes(conns[0]), echoes(conns[1]), echoes(conns[2])}; !slices.Equal(got, []bool{false, false, true}) {
		t.Errorf("echoes of UDP, of the dropped port and of the kept one: %v", got)
	}
	if _, err := o.dial(dropped); err == nil || o.Stats().Refused == 0 {
		t.Errorf("a new connection: %v, %+v", err, o.Stats())
	}
}

func TestHeldHelloWaitsForSocket(t *testing.T) {
	fds := must(unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK, 0))
	defer unix.Close(fds[0])
	unix.SetsockoptInt(fds[0], unix.SOL_SOCKET, unix.SO_SNDBUF, 0)
	p := hostPair{hello: &helloCheck{decided: true, pending: make([]byte, 60000)}}
	n, err := p.upload(fds[0])
	prints(t, "at a full socket", "60000 true", n+len(p.hello.pending), errors.Is(err, errSocketWaits))
	unix.Close(fds[1])
	_, isWriteError := errors.AsType[splice.WriteError](second(p.upload(fds[0])))
	prints(t, "at a closed socket", "true", isWriteError)
}
