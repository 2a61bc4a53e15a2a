package relay

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/crypto/swarmtest"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

type packet struct {
	from netip.Addr
	kind Kind
	b    []byte
}

// A node is a relay under test, with a port if it serves.
type node struct {
	*Relay
	id       string
	port     netip.AddrPort
	received chan packet
	changes  atomic.Int32 // calls of Config.Changed
	stop     func()
}

type swarm struct {
	testing.TB
	ca      *swarmtest.CA
	mu      sync.Mutex
	removed map[string]bool
}

func newSwarm(t testing.TB) *swarm {
	ca, err := swarmtest.New("cluster")
	if err != nil {
		t.Fatal(err)
	}
	return &swarm{TB: t, ca: ca, removed: make(map[string]bool)}
}

func (s *swarm) isRemoved(id string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.removed[id]
}

// add starts a node. Its address is made from its ID if addr is not valid.
func (s *swarm) add(id string, addr netip.Addr, relays ...netip.AddrPort) *node {
	s.Helper()
	return s.start(s.ca.Worker, id, addr, relays)
}

// addManager starts a node with a manager's certificate.
func (s *swarm) addManager(id string, addr netip.Addr) *node {
	s.Helper()
	return s.start(s.ca.Manager, id, addr, nil)
}

func (s *swarm) start(issue func(string) (crypto.Credentials, error), id string, addr netip.Addr, relays []netip.AddrPort) *node {
	s.Helper()
	cred, err := issue(id)
	if err != nil {
		s.Fatal(err)
	}
	n := &node{id: id, received: make(chan packet, 1<<12)}
	cfg := Config{
		Addr: addr, Credentials: func() (crypto.Credentials, error) { return cred, nil }, Removed: s.isRemoved, Serve: addr.IsValid(),
		Receive: func(from netip.Addr, kind Kind, b []byte) { n.received <- packet{from, kind, bytes.Clone(b)} },
		Changed: func() { n.changes.Add(1) },
		Log:     slog.New(slog.NewTextHandler(s.Output(), &slog.HandlerOptions{Level: slog.LevelDebug})).With("node", id),
	}
	if !addr.IsValid() {
		cfg.Addr = encap.NodeAddr(id)
	}
	n.Relay = New(cfg)
	ctx, cancel := context.WithCancel(context.Background())
	var tasks sync.WaitGroup
	tasks.Go(func() { n.Run(ctx) })
	eventually.Within(testTimeout).True(s, "the relay runs", func() bool { return n.spawn(func() {}) })
	ends := []io.Closer{}
	if addr.IsValid() {
		ln, err := net.Listen("tcp", netip.AddrPortFrom(addr, 0).String())
		if err != nil {
			s.Fatal(err)
		}
		ends = append(ends, ln)
		n.port = addrPort(ln.Addr())
		tasks.Go(func() {
			for {
				c, err := ln.Accept()
				if err != nil {
					return
				}
				n.Accept(c)
			}
		})
	}
	n.SetRelays(relays)
	n.stop = sync.OnceFunc(func() {
		cancel()
		for _, c := range ends {
			c.Close()
		}
		tasks.Wait()
		if c := &n.clients; c.count+len(c.nodes)+len(c.addrs)+len(c.meshed)+len(n.links)+len(n.order)+len(n.waiting) > 0 {
			s.Errorf("%s has stopped with the clients %+v, the links %v and %v, and %d packets", id, c, n.links, n.order, len(n.waiting))
		}
	})
	s.Cleanup(n.stop)
	return n
}

// testTimeout is the limit for conditions that an idle machine meets within a moment.
const testTimeout = time.Minute

func (n *node) expect(t testing.TB) packet {
	t.Helper()
	select {
	case p := <-n.received:
		return p
	case <-time.After(testTimeout):
		t.Fatalf("node %s received nothing within %s", n.id, testTimeout)
		return packet{}
	}
}

func (n *node) connected(t testing.TB, count int) {
	t.Helper()
	eventually.Within(testTimeout).True(t, "connections to relays", func() bool {
		n.mu.Lock()
		defer n.mu.Unlock()
		return len(n.order) == count
	})
}

var server1, server2 = netip.MustParseAddr("127.0.0.1"), netip.MustParseAddr("127.0.0.2")

func TestPacketsArriveInOrder(t *testing.T) {
	s := newSwarm(t)
	server := s.add("server", server1)
	alice, bob := s.add("alice", netip.Addr{}, server.port), s.add("bob", netip.Addr{}, server.port)
	bob.connected(t, 1)
	b := make([]byte, 1400)
	for i := range uint32(300) {
		binary.BigEndian.PutUint32(b, i)
		if !alice.Send(encap.NodeAddr("bob"), Sealed, b) {
			t.Fatalf("packet %d was dropped", i)
		}
	}
	for i := range uint32(300) {
		p := bob.expect(t)
		if got := binary.BigEndian.Uint32(p.b); got != i || p.from != encap.NodeAddr("alice") || p.kind != Sealed || len(p.b) != len(b) {
			t.Fatalf("packet %d: %d of kind %d and %d bytes from %s", i, got, p.kind, len(p.b), p.from)
		}
	}

	bob.Send(server1, Gossip, []byte("to the relay"))
	if p := server.expect(t); p.from != encap.NodeAddr("bob") || string(p.b) != "to the relay" {
		t.Errorf("the server received %v", p)
	}
	server.Send(encap.NodeAddr("bob"), Path, []byte("back"))
	if p := bob.expect(t); p.from != server1 || p.kind != Path || string(p.b) != "back" {
		t.Errorf("bob received %v", p)
	}
	if by, rtt, ok := alice.Reaches(encap.NodeAddr("bob")); !ok || by != server1 || rtt <= 0 {
		t.Errorf("alice reaches bob by %s in %s, %t", by, rtt, ok)
	}
}

func TestRelayThatDoesNotServe(t *testing.T) {
	s := newSwarm(t)
	first, second := s.add("first", server1), s.add("second", server2)
	first.cfg.Serve = false
	bob := s.add("bob", netip.Addr{}, first.port, second.port)
	bob.connected(t, 1)
	alice := s.add("alice", netip.Addr{}, first.port, second.port)
	alice.connected(t, 1)
	for range 3 {
		alice.Send(encap.NodeAddr("bob"), Sealed, []byte("x"))
		bob.expect(t)
	}
	if n := first.Stats().Forwarded; n != 0 {
		t.Errorf("it forwarded %d packets", n)
	}
	if by, _, ok := alice.Reaches(encap.NodeAddr("bob")); !ok || by != server2 {
		t.Errorf("alice reaches bob by %s, %t", by, ok)
	}
}

func TestNextRelayHasTheNode(t *testing.T) {
	s := newSwarm(t)
	first, second := s.add("first", server1), s.add("second", server2)
	bob := s.add("bob", netip.Addr{}, second.port)
	bob.connected(t, 1)
	alice := s.add("alice", netip.Addr{}, first.port)
	alice.connected(t, 1)
	alice.SetRelays([]netip.AddrPort{first.port, second.port})
	alice.Send(encap.NodeAddr("bob"), Sealed, []byte("hello"))
	if p := bob.expect(t); string(p.b) != "hello" || p.kind != Sealed {
		t.Errorf("bob received %v", p)
	}
	eventually.Within(testTimeout).True(t, "the first relay counts one returned packet", func() bool { return first.Stats().Refused == 1 })

	alice.Send(encap.NodeAddr("nobody"), Sealed, []byte("hello"))
	eventually.Within(testTimeout).True(t, "the packet for nobody is dropped", func() bool { return alice.Stats().Dropped.NoRoute == 1 })
	eventually.Within(testTimeout).True(t, "alice counts one packet that was not returned", func() bool {
		got := alice.Stats()
		return got.Sent-got.Returned == 1
	})
}

func TestNodeIsFoundAtAnyRelay(t *testing.T) {
	s := newSwarm(t)
	var relays []netip.AddrPort
	for i := range byte(relayCount + 2) {
		relays = append(relays, s.add(fmt.Sprint("server", i), netip.AddrFrom4([4]byte{127, 0, 0, 1 + i})).port)
	}
	bob := s.add("bob", netip.Addr{}, relays[relayCount+1])
	bob.connected(t, 1)
	alice := s.add("alice", netip.Addr{}, relays...)
	alice.connected(t, relayCount)
	alice.Send(encap.NodeAddr("bob"), Sealed, []byte("hello"))
	bob.expect(t)
}

func TestReachableNodesConnectOnDemand(t *testing.T) {
	s := newSwarm(t)
	one, two := s.add("one", server1), s.add("two", server2)
	three := s.add("three", netip.MustParseAddr("127.0.0.3"))
	bob := s.add("bob", netip.Addr{}, one.port)
	bob.connected(t, 1)
	two.SetRelays([]netip.AddrPort{one.port, two.port, three.port})
	two.Send(encap.NodeAddr("bob"), Gossip, []byte("via a relay"))
	if p := bob.expect(t); p.from != server2 {
		t.Errorf("bob received %v, want it from %s", p, server2)
	}
	bob.Send(server2, Gossip, []byte("back"))
	if p := two.expect(t); p.from != encap.NodeAddr("bob") {
		t.Errorf("two received %v", p)
	}
	two.Send(three.cfg.Addr, Gossip, []byte("direct"))
	if p := three.expect(t); p.from != server2 {
		t.Errorf("three received %v", p)
	}
	if by, _, ok := three.Reaches(server2); !ok || by != server2 {
		t.Errorf("three reaches two by %s, %t, want the connection that two opened", by, ok)
	}
}

// A pipe forwards TCP connections to a relay, like a router. Connections that it has
// forgotten stay open, but nothing passes any more.
type pipe struct {
	net.Listener
	forgotten atomic.Int64 // connections that were accepted up to this one
}

func newPipe(t testing.TB, at netip.Addr, to netip.AddrPort) *pipe {
	ln, err := net.Listen("tcp", netip.AddrPortFrom(at, 0).String())
	if err != nil {
		t.Fatal(err)
	}
	p := &pipe{Listener: ln}
	var tasks sync.WaitGroup
	forward := func(number int64, dst, src net.Conn) {
		defer dst.Close()
		b := make([]byte, 64<<10)
		for {
			n, err := src.Read(b)
			if err != nil {
				return
			}
			if number > p.forgotten.Load() {
				dst.Write(b[:n])
			}
		}
	}
	tasks.Go(func() {
		for number := int64(1); ; number++ {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			d, err := net.Dial("tcp", to.String())
			if err != nil {
				c.Close()
				continue
			}
			tasks.Go(func() { forward(number, c, d) })
			tasks.Go(func() { forward(number, d, c) })
		}
	})
	t.Cleanup(tasks.Wait)
	t.Cleanup(func() { ln.Close() })
	return p
}

func TestSilentRelayIsReplaced(t *testing.T) {
	s := newSwarm(t)
	pipes := make(map[netip.Addr]*pipe)
	var relays []netip.AddrPort
	for i, server := range []*node{s.add("one", server1), s.add("two", server2)} {
		at := netip.AddrFrom4([4]byte{127, 0, 1, byte(i + 1)})
		pipes[at] = newPipe(t, at, server.port)
		relays = append(relays, addrPort(pipes[at].Addr()))
	}
	alice, bob := s.add("alice", netip.Addr{}, relays...), s.add("bob", netip.Addr{}, relays...)
	alice.connected(t, 2)
	bob.connected(t, 2)
	to := encap.NodeAddr("bob")
	lost := func(what string) {
		t.Helper()
		arrived := func() bool {
			for len(bob.received) > 0 {
				if p := <-bob.received; string(p.b) == what { // packets of the previous step may be late
					return true
				}
			}
			return false
		}
		began := time.Now()
		// Packets are counted instead of seconds, so that a pause of the machine does not count.
		const gap = 10 * time.Millisecond
		for sent := 0; !arrived(); sent++ {
			if sent == int(2*time.Second/gap) {
				t.Fatalf("%s: none of %d packets has arrived", what, sent)
			}
			alice.Send(to, Sealed, []byte(what))
			time.Sleep(gap)
		}
		t.Logf("%s: the next packet arrived after %s", what, time.Since(began))
	}
	alice.Send(to, Sealed, []byte("before"))
	bob.expect(t)

	for _, p := range pipes {
		p.forgotten.Store(2) // those of alice and bob, while new ones work
	}
	lost("the router has forgotten all connections")

	used, _, _ := alice.Reaches(to)
	pipes[used].forgotten.Store(1 << 60)
	lost("a relay is silent")
	eventually.Within(testTimeout).True(t, "alice reaches bob by another relay", func() bool {
		alice.Send(to, Sealed, []byte("after")) // after a pause of the machine, both relays may seem silent
		by, _, ok := alice.Reaches(to)
		return ok && by != used
	})
}

func TestStrangersAndRemovedNodesAreRefused(t *testing.T) {
	s := newSwarm(t)
	server := s.add("server", server1)
	bob := s.add("bob", netip.Addr{}, server.port)
	bob.connected(t, 1)

	otherID := *s.ca
	otherID.ClusterID = "another"
	for what, ca := range map[string]*swarmtest.CA{"another CA": newSwarm(t).ca, "another cluster ID": &otherID} {
		cred, err := ca.Worker("stranger")
		if err != nil {
			t.Fatal(err)
		}
		cred.Roots, cred.ClusterID = s.ca.Roots, s.ca.ClusterID // it accepts the server
		if _, _, err := observe(t.Context(), server.port, cred); err == nil {
			t.Errorf("a node with a certificate of %s was accepted", what)
		}
	}

	s.mu.Lock()
	s.removed["bob"] = true
	s.mu.Unlock()
	server.Forget("bob")
	eventually.Within(testTimeout).True(t, "bob is disconnected", func() bool { return server.Stats().Connections == 0 })
	cred, _ := s.ca.Worker("bob")
	if _, _, err := observe(t.Context(), server.port, cred); err == nil {
		t.Error("a removed node was accepted")
	}
}

func TestForeignAddressIsNotAccepted(t *testing.T) {
	s := newSwarm(t)
	server := s.add("server", server1)
	cred, err := s.ca.Worker("liar")
	if err != nil {
		t.Fatal(err)
	}
	for _, addr := range []netip.Addr{encap.NodeAddr("bob"), netip.MustParseAddr("192.0.2.1")} {
		o, err := dialer{addr: addr, own: cred, removed: s.isRemoved}.open(t.Context(), server.port.String())
		if err != nil {
			t.Fatal(err)
		}
		defer o.stream.Close()
		if o.accepted {
			t.Errorf("a node got address %s, which is not its own", addr)
		}
		o.tls.Write(append(appendHeader(nil, Gossip, server1, 1), 'x'))
		if p := server.expect(t); p.from != encap.NodeAddr("liar") {
			t.Errorf("its packet came from %s, want the address of its node ID", p.from)
		}
	}
}

func TestProxy(t *testing.T) {
	s := newSwarm(t)
	server := s.add("server", server1)
	cred, err := s.ca.Worker("alice")
	if err != nil {
		t.Fatal(err)
	}
	asked, ended := make(chan string, 100), make(chan struct{}, 100) // more than all attempts
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodConnect || r.Header.Get("Proxy-Authorization") != "Basic dXNlcjpwYXNz" {
			w.WriteHeader(http.StatusProxyAuthRequired)
			return
		}
		asked <- r.Host
		c, _, _ := w.(http.Hijacker).Hijack()
		d, err := net.Dial("tcp", server.port.String())
		if err != nil {
			t.Error(err)
		}
		io.WriteString(c, "HTTP/1.1 200 Connection established\r\n\r\n")
		go func() {
			io.Copy(c, d)
			c.Close()
			ended <- struct{}{}
		}()
		io.Copy(d, c)
		d.Close()
	}))
	defer proxy.Close()

	// The rules never name a proxy for 127.0.0.0/8, but for 0.0.0.0, which is this machine too.
	t.Setenv("HTTPS_PROXY", "http://user:pass@"+proxy.Listener.Addr().String())
	t.Setenv("NO_PROXY", "")
	const to = "0.0.0.0:1"
	seen, local, err := observe(t.Context(), netip.MustParseAddrPort(to), cred)
	if err != nil {
		t.Fatal(err)
	}
	if got := <-asked; got != to || seen == local {
		t.Errorf("the proxy connected to %s, seen from %s and sent from %s", got, seen, local)
	}
	<-ended
	direct := addrPort(newPipe(t, netip.MustParseAddr("127.0.0.1"), server.port).Addr())
	// On a busy machine the direct connection can lose its head start.
	eventually.Within(testTimeout).True(t, "a reachable relay is reached without the proxy", func() bool {
		if _, _, err := observe(t.Context(), netip.AddrPortFrom(netip.IPv4Unspecified(), direct.Port()), cred); err != nil {
			t.Fatal(err)
		}
		select {
		case <-asked:
			return false
		default:
			return true
		}
	})
	t.Setenv("HTTPS_PROXY", "http://"+proxy.Listener.Addr().String())
	if _, _, err := observe(t.Context(), netip.MustParseAddrPort(to), cred); err == nil || !strings.Contains(err.Error(), "407") {
		t.Errorf("without a password: %v, want status 407", err)
	}
}

// observe returns the address from which a relay sees this machine, and the local one.
func observe(ctx context.Context, relay netip.AddrPort, cred crypto.Credentials) (seen, local netip.AddrPort, err error) {
	o, err := Ask(ctx, []string{relay.String()}, cred, nil)
	return o.Seen, o.Local, err
}

func TestObserve(t *testing.T) {
	s := newSwarm(t)
	server := s.add("server", server1)
	cred, err := s.ca.Worker("alice")
	if err != nil {
		t.Fatal(err)
	}
	seen, local, err := observe(t.Context(), server.port, cred)
	if err != nil || seen != local || !seen.IsValid() {
		t.Errorf("seen %s, local %s, %v", seen, local, err)
	}
	seen, local, err = observe(t.Context(), addrPort(newPipe(t, server2, server.port).Addr()), cred)
	if err != nil || seen == local {
		t.Errorf("behind another address: seen %s, local %s, %v", seen, local, err)
	}
	if n := server.Stats().Connections; n != 0 {
		t.Errorf("%d connections are left", n)
	}
}

func BenchmarkForward(b *testing.B) {
	s := newSwarm(b)
	server := s.add("server", server1)
	alice, bob := s.add("alice", netip.Addr{}, server.port), s.add("bob", netip.Addr{}, server.port)
	window := make(chan struct{}, 300) // packets on the way: less than a queue holds
	bob.cfg.Receive = func(netip.Addr, Kind, []byte) { <-window }
	alice.connected(b, 1)
	bob.connected(b, 1)
	packet := make([]byte, 1400)
	b.SetBytes(int64(len(packet)))
	b.ReportAllocs()
	for b.Loop() {
		window <- struct{}{}
		alice.Send(encap.NodeAddr("bob"), Sealed, packet)
	}
	eventually.Within(testTimeout).True(b, "all packets arrive", func() bool { return len(window) == 0 })
}

// A relay that stops does not wait for a client that has done the TLS handshake and then says nothing.
func TestStopEndsSilentClient(t *testing.T) {
	s := newSwarm(t)
	server := s.add("server", server1)
	cred, err := s.add("client", netip.Addr{}).cfg.Credentials()
	if err != nil {
		t.Fatal(err)
	}
	ours, theirs := net.Pipe()
	defer ours.Close()
	server.Accept(withoutDeadline{theirs})
	c := tls.Client(ours, tlsConfig(cred, s.isRemoved))
	if err := c.Handshake(); err != nil {
		t.Fatal(err)
	}
	for range 2 { // a pipe takes even an empty write only when the other end reads
		if _, err := ours.Write(nil); err != nil {
			t.Fatal(err)
		}
	}
	go server.stop()
	c.SetReadDeadline(time.Now().Add(testTimeout))
	if _, err := io.ReadAll(c); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("the connection stays open")
	}
}

// withoutDeadline is a connection that the limit for a handshake does not end.
type withoutDeadline struct{ net.Conn }

func (withoutDeadline) SetDeadline(time.Time) error { return nil }

func TestRunsOnce(t *testing.T) {
	r := New(Config{Addr: server1})
	r.Send(bobAddr, Sealed, nil)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if first, second := r.Run(ctx), r.Run(ctx); first != nil || second == nil {
		t.Errorf("the first run returns %v, the second %v", first, second)
	}
	near, far := net.Pipe()
	if r.Accept(near); far.SetDeadline(time.Time{}) == nil {
		t.Error("a connection stays open after the end")
	}
	// The first packet has no route either if a round has come before the end.
	if r.Send(bobAddr, Sealed, nil) || r.Stats().Dropped.Closed+r.Stats().Dropped.NoRoute != 2 || len(r.waiting) > 0 {
		t.Errorf("%+v; want both packets dropped", r.Stats())
	}
}
