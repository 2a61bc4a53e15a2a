package netstack

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

var gateway = netip.MustParsePrefix("172.18.0.1/16")

// An outlet is a running egress with a sandbox.
type outlet struct {
	*Egress
	t       testing.TB
	sandbox *host
	stop    func() // ends the egress before the test ends
}

func newOutlet(t testing.TB, cfg EgressConfig) *outlet {
	t.Helper()
	o := &outlet{t: t}
	cfg.Gateway, cfg.MTU = gateway, 1500
	cfg.Log = slog.New(slog.NewTextHandler(t.Output(), nil))
	// There is a queue between the stacks: one that gets an ICMP error while it sends would
	// deadlock.
	cfg.Send = queue(t, func(frames [][]byte) { carryTo(o.sandbox.link.Deliver, frames) })
	var err error
	if o.Egress, err = NewEgress(cfg); err != nil {
		t.Fatal(err)
	}
	o.stayOnLoopback()
	o.sandbox = newHost(t, "172.18.0.2", 1500, func(frames [][]byte) { carryTo(o.Deliver, frames) })
	t.Cleanup(func() {
		prints(t, "flows after the end", "0", o.Stats().ActiveFlows)
		wantNoConnections(t, o.conns, &o.local)
	})
	o.stop = run(t, o.Run)
	return o
}

// stayOnLoopback fails the test instead of opening a socket to another address. The tests run in
// the machine's network namespace, and name addresses that the egress must refuse.
func (o *outlet) stayOnLoopback() {
	leaves := func(to netip.AddrPort) bool {
		if !to.Addr().IsLoopback() {
			o.t.Errorf("the egress would have opened a socket to %s", to)
		}
		return !to.Addr().IsLoopback()
	}
	o.target = func(protocol uint8, to netip.AddrPort) (netip.AddrPort, bool) {
		to, ok := o.Permits(protocol, to)
		return to, ok && (protocol != encap.ProtocolTCP || !leaves(to))
	}
	o.open = func(protocol uint8, _ *clientaddr.Source, to netip.AddrPort) (*datagramSocket, error) {
		if leaves(to) {
			return nil, syscall.ENETUNREACH
		}
		return openDatagram(protocol, nil, to)
	}
}

func carryTo(deliver func([]byte, int), frames [][]byte) {
	for _, f := range frames {
		ip, err := encap.ParseIP(f[pkt.MetaLen:])
		if err != nil {
			continue
		}
		if plan, err := pkt.NewPlan(pkt.ParseMeta(f), ip); err == nil {
			deliver(f, plan.Count())
		}
	}
}

// queue returns a function that copies frames and passes them to carry in another
// goroutine.
func queue(t testing.TB, carry func([][]byte)) func([][]byte) {
	frames := make(chan [][]byte, 1024)
	ended, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		for {
			select {
			case f := <-frames:
				carry(f)
			case <-done:
				return
			}
		}
	}()
	t.Cleanup(func() {
		close(done)
		<-ended
	})
	return func(lent [][]byte) {
		own := make([][]byte, 0, len(lent))
		for _, f := range lent {
			own = append(own, bytes.Clone(f))
		}
		select {
		case frames <- own:
		case <-done:
		}
	}
}

// dial opens a TCP connection from the sandbox.
func (o *outlet) dial(to netip.AddrPort) (*gonet.TCPConn, error) {
	ctx, cancel := context.WithTimeout(o.t.Context(), testTimeout)
	defer cancel()
	c, err := gonet.DialContextTCP(ctx, o.sandbox.Stack, stacklink.ToFull(to), o.sandbox.protocol())
	if err == nil {
		o.t.Cleanup(func() { c.Close() })
		_ = c.SetDeadline(time.Now().Add(testTimeout))
	}
	return c, err
}

// datagrams opens a connected UDP socket in the sandbox.
func (o *outlet) datagrams(to netip.AddrPort) *gonet.UDPConn {
	o.t.Helper()
	remote := stacklink.ToFull(to)
	c, err := gonet.DialUDP(o.sandbox.Stack, nil, &remote, o.sandbox.protocol())
	if err != nil {
		o.t.Fatal(err)
	}
	o.t.Cleanup(func() { c.Close() })
	_ = c.SetDeadline(time.Now().Add(testTimeout))
	return c
}

// serve accepts connections at the host's loopback and passes them to handle. It
// returns the address through which sandboxes reach it.
func serve(t testing.TB, handle func(*net.TCPConn)) netip.AddrPort {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go handle(c.(*net.TCPConn))
		}
	}()
	return netip.AddrPortFrom(gateway.Addr(), uint16(l.Addr().(*net.TCPAddr).Port))
}

// closedPort returns a closed port of the host's loopback address.
func closedPort(t testing.TB) netip.AddrPort {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l.Close()
	return netip.AddrPortFrom(gateway.Addr(), uint16(l.Addr().(*net.TCPAddr).Port))
}

// TestEgressTCP: data is transferred in both directions, also after the first one
// is closed.
func TestEgressTCP(t *testing.T) {
	o := newOutlet(t, EgressConfig{HostLoopback: true})
	const size = 8 << 20
	at := serve(t, func(c *net.TCPConn) {
		defer c.Close()
		h := sha256.New()
		if _, err := io.Copy(h, c); err != nil {
			t.Errorf("server: %v", err)
		}
		_, _ = c.Write(h.Sum(nil))
		_, _ = io.CopyN(c, rand.NewChaCha8([32]byte{4}), size)
	})
	c, err := o.dial(at)
	if err != nil {
		t.Fatal(err)
	}
	h := sha256.New()
	if _, err := io.CopyN(io.MultiWriter(c, h), rand.NewChaCha8([32]byte{3}), size); err != nil {
		t.Fatal(err)
	}
	if err := c.CloseWrite(); err != nil {
		t.Fatal(err)
	}
	got := make([]byte, sha256.Size)
	if _, err := io.ReadFull(c, got); err != nil || !bytes.Equal(got, h.Sum(nil)) {
		t.Fatalf("server received wrong data: %v", err)
	}
	rest, err := io.ReadAll(c)
	want := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{4}).Read(want)
	if err != nil || !bytes.Equal(rest, want) {
		t.Fatalf("received %d bytes, wrong or incomplete: %v", len(rest), err)
	}
	c.Close()
	o.idle()
	if st := o.Stats(); st.Connections != 1 {
		t.Errorf("egress counters %+v, want 1 connection", st)
	}
}

// idle waits until there are no connections.
func (o *outlet) idle() {
	o.t.Helper()
	eventually.Within(testTimeout).True(o.t, "no connection is left", func() bool {
		st := o.Stats()
		conns, sockets := o.loop.count()
		return st.Active == 0 && st.Dialing == 0 && conns == 0 && sockets == 0
	})
}

// TestEgressRefused: connections to unreachable addresses are refused at once, and those to
// addresses that sandboxes may not reach without an attempt.
func TestEgressRefused(t *testing.T) {
	needsNoWayOut(t)
	open := serve(t, func(c *net.TCPConn) { c.Close() })
	for _, test := range []struct {
		name string
		cfg  EgressConfig
		to   netip.AddrPort
		ours bool // refused by the egress itself
	}{
		{"closed port", EgressConfig{HostLoopback: true}, closedPort(t), false},
		{"host's loopback by the gateway", EgressConfig{}, open, true},
		{"link-local", EgressConfig{}, netip.MustParseAddrPort("169.254.1.1:80"), true},
		{"this network", EgressConfig{}, netip.MustParseAddrPort("0.0.0.1:80"), true},
		{"future use", EgressConfig{}, netip.MustParseAddrPort("240.0.0.1:80"), true},
		{"an overlay", EgressConfig{Refuse: netip.MustParsePrefix("10.10.0.0/16").Contains}, netip.MustParseAddrPort("10.10.0.3:80"), true},
	} {
		t.Run(test.name, func(t *testing.T) {
			o := newOutlet(t, test.cfg)
			_, err := o.dial(test.to)
			if err == nil || !strings.Contains(err.Error(), "refused") {
				t.Errorf("dial %s: %v, want a refusal", test.to, err)
			}
			st := o.Stats()
			if (st.Refused == 1) != test.ours || (st.Unreachable == 1) == test.ours {
				t.Errorf("egress counters %+v, want Refused or Unreachable, depending on the address", st)
			}
			o.idle()
		})
	}
}

// TestEgressZone: an address with a zone is refused like the one without, although
// netip.Prefix.Contains never matches it.
func TestEgressZone(t *testing.T) {
	o := newOutlet(t, EgressConfig{})
	for _, to := range []string{"[::%lo]:80", "[fd00::1%eth0]:80"} {
		if _, ok := o.Permits(encap.ProtocolTCP, netip.MustParseAddrPort(to)); ok {
			t.Errorf("Permits accepted %s", to)
		}
	}
}

// TestEgressOtherSandbox: a connection to another sandbox is refused with an ICMP
// error from the gateway.
func TestEgressOtherSandbox(t *testing.T) {
	o := newOutlet(t, EgressConfig{})
	if _, err := o.dial(netip.MustParseAddrPort("172.18.0.3:80")); err == nil || !strings.Contains(err.Error(), "no route to host") {
		t.Errorf("dial: %v, want \"no route to host\"", err)
	}
	if st := o.Stats(); st.Refused == 0 || st.Connections != 0 {
		t.Errorf("egress counters %+v, want a refusal and no connection", st)
	}
}

// TestEgressReset: resets are passed on in both directions.
func TestEgressReset(t *testing.T) {
	o := newOutlet(t, EgressConfig{HostLoopback: true})
	got := make(chan error, 1)
	at := serve(t, func(c *net.TCPConn) {
		b := make([]byte, 1)
		_, _ = c.Read(b)
		if b[0] == 'r' {
			_ = c.SetLinger(0)
			c.Close()
			return
		}
		_, _ = c.Write(b)
		_, err := c.Read(b)
		got <- err
	})
	c, err := o.dial(at)
	if err != nil {
		t.Fatal(err)
	}
	_, _ = c.Write([]byte("r"))
	if _, err := c.Read(make([]byte, 1)); err == nil || !strings.Contains(err.Error(), "reset") {
		t.Errorf("the server reset the connection, but the sandbox got %v", err)
	}
	if c, err = o.dial(at); err != nil {
		t.Fatal(err)
	}
	_, _ = c.Write([]byte("x"))
	if _, err := c.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	for _, ep := range o.sandbox.RegisteredEndpoints() {
		ep.Abort()
	}
	if err := <-got; !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the sandbox reset the connection, but the server got %v", err)
	}
	o.idle()
}

// TestEgressConnCap: a connection beyond the limit waits until another one ends.
func TestEgressConnCap(t *testing.T) {
	o := newOutlet(t, EgressConfig{HostLoopback: true, MaxConnections: 3, Drops: new(drops.Counters)})
	at := serve(t, func(c *net.TCPConn) {
		_, _ = io.Copy(io.Discard, c)
		c.Close()
	})
	first, err := o.dial(at)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := o.dial(at); err != nil {
		t.Fatal(err)
	}
	waits := make(chan error, 1)
	go func() {
		_, err := o.dial(at)
		waits <- err
	}()
	eventually.Within(testTimeout).True(t, "a dropped SYN", func() bool { return o.Stats().OverCap > 0 && o.cfg.Drops.Count(drops.ConnectionsFull) > 0 })
	first.Close()
	if err := <-waits; err != nil {
		t.Errorf("waiting connection after another one ended: %v", err)
	}
}

// TestEgressDial: the gateway can connect to a sandbox.
func TestEgressDial(t *testing.T) {
	o := newOutlet(t, EgressConfig{})
	l, err := gonet.ListenTCP(o.sandbox.Stack, o.sandbox.full(80), o.sandbox.protocol())
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		c, err := l.Accept()
		if err == nil {
			_, _ = c.Write([]byte(c.RemoteAddr().(*net.TCPAddr).IP.String()))
			c.Close()
		}
	}()
	c, err := o.DialContext(t.Context(), "tcp", "172.18.0.2:80")
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if got, err := io.ReadAll(c); err != nil || string(got) != "172.18.0.1" {
		t.Errorf("the sandbox sees the client as %q, error %v, want the gateway", got, err)
	}
	if _, err := o.DialContext(t.Context(), "tcp", "172.18.0.2:81"); err == nil || !strings.Contains(err.Error(), "refused") {
		t.Errorf("dial of a closed port: %v, want a refusal", err)
	}
	laddr := o.sandbox.full(53)
	u, err := gonet.DialUDP(o.sandbox.Stack, &laddr, nil, o.sandbox.protocol())
	if err != nil {
		t.Fatal(err)
	}
	defer u.Close()
	d, err := o.DialContext(t.Context(), "udp", "172.18.0.2:53")
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	b := make([]byte, 8)
	_, _ = d.Write([]byte("ask"))
	_ = u.SetDeadline(time.Now().Add(testTimeout))
	n, from, err := u.ReadFrom(b)
	if err != nil || string(b[:n]) != "ask" {
		t.Fatalf("sandbox received %q, error %v, want \"ask\"", b[:n], err)
	}
	_, _ = u.WriteTo([]byte("answer"), from)
	_ = d.SetDeadline(time.Now().Add(testTimeout))
	if n, err = d.Read(b); err != nil || string(b[:n]) != "answer" {
		t.Errorf("received %q, error %v, want \"answer\"", b[:n], err)
	}
	for _, bad := range []string{"192.0.2.1:80", "172.18.0.1:80", "nonsense"} {
		if _, err := o.DialContext(t.Context(), "tcp", bad); err == nil {
			t.Errorf("DialContext accepted the address %s", bad)
		}
	}
	if _, err := o.DialContext(t.Context(), "sctp", "172.18.0.2:80"); err == nil {
		t.Error("DialContext accepted the network sctp")
	}
}

// TestEgressEnds: when Run returns, connections, flows and incomplete handshakes
// have ended.
func TestEgressEnds(t *testing.T) {
	at := serve(t, func(c *net.TCPConn) {
		_, _ = io.Copy(io.Discard, c)
		c.Close()
	})
	uat := echoUDP(t)
	defer goleak.VerifyNone(t, goleak.IgnoreCurrent())
	var sandbox *stacklink.Link
	e, err := NewEgress(EgressConfig{
		Gateway: gateway, MTU: 1500, HostLoopback: true,
		Send: func(frames [][]byte) { carryTo(sandbox.Deliver, frames) },
	})
	if err != nil {
		t.Fatal(err)
	}
	sandbox = stacklink.NewLink(1500, func(frames [][]byte) { carryTo(e.Deliver, frames) })
	s, err := newStack(sandbox, nil)
	if err != nil {
		t.Fatal(err)
	}
	if err := stacklink.AddAddr(s, netip.MustParseAddr("172.18.0.2"), true); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- e.Run(ctx) }()
	c, err := gonet.DialTCP(s, stacklink.ToFull(at), stacklink.ProtocolOf(at.Addr()))
	if err != nil {
		t.Fatal(err)
	}
	remote := stacklink.ToFull(uat)
	u, err := gonet.DialUDP(s, nil, &remote, stacklink.ProtocolOf(at.Addr()))
	if err != nil {
		t.Fatal(err)
	}
	_, _ = u.Write([]byte("x"))
	if _, err := u.Read(make([]byte, 8)); err != nil {
		t.Fatal(err)
	}
	e.link.Deliver(synFrom(netip.MustParseAddrPort("172.18.0.9:9"), at), 1) // an incomplete handshake
	for e.stack.Stats().TCP.PassiveConnectionOpenings.Value()+e.Stats().Connections < 2 {
		if len(e.stack.RegisteredEndpoints()) > 1 {
			break
		}
		time.Sleep(time.Millisecond)
	}
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
	_ = c.SetDeadline(time.Now().Add(testTimeout))
	if _, err := c.Read(make([]byte, 1)); err == nil || strings.Contains(err.Error(), "timeout") {
		t.Errorf("connection after the egress ended: %v, want an error", err)
	}
	c.Close()
	u.Close()
	s.Destroy()
	if st := e.Stats(); st.Active != 0 || st.ActiveFlows != 0 || st.Dialing != 0 {
		t.Errorf("egress counters %+v, want nothing active", st)
	}
	if len(e.conns.perClient) != 0 {
		t.Errorf("connection table still has clients: %+v", e.conns.perClient)
	}
}

// synFrom returns a SYN with its metadata.
func synFrom(from, to netip.AddrPort) []byte {
	b := make([]byte, pkt.MetaLen+encap.IPv4HeaderLen+encap.TCPHeaderLen)
	p := encap.PutIPv4(b[pkt.MetaLen:], from.Addr(), to.Addr(), encap.ProtocolTCP, encap.TCPHeaderLen)
	s := p.Payload()
	s[0], s[1] = byte(from.Port()>>8), byte(from.Port())
	s[2], s[3] = byte(to.Port()>>8), byte(to.Port())
	s[12], s[13], s[14] = 5<<4, 2, 0xff
	pkt.Meta{Flags: pkt.DataValid}.Put(b)
	return b
}

// TestEgressConfig: errors name the invalid field.
func TestEgressConfig(t *testing.T) {
	send := func([][]byte) {}
	for field, cfg := range map[string]EgressConfig{
		"Gateway": {MTU: 1500, Send: send, Gateway: netip.MustParsePrefix("172.18.0.0/16")},
		"MTU":     {Gateway: gateway, Send: send},
		"Send":    {Gateway: gateway, MTU: 1500},
	} {
		if _, err := NewEgress(cfg); err == nil || !strings.Contains(err.Error(), "EgressConfig."+field) {
			t.Errorf("error %[2]v, want one about EgressConfig.%[1]s", field, err)
		}
	}
}
