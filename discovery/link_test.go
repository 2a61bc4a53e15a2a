package discovery

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// publicNet and homeAddr are addresses of nodes that NAT separates.
var (
	publicNet = netip.MustParsePrefix("192.0.2.0/24")
	homeAddr  = netip.MustParseAddr("192.168.1.2")
)

// A testNAT connects nodes in memory. It can lose packets and be cut.
type testNAT struct {
	mu    sync.Mutex
	nodes map[netip.Addr]*testLink // by address in gossip
	loss  float64                  // share of the packets
	cut   bool
	noTCP bool // only datagrams cross
}

// A testLink is the Link of one node.
type testLink struct {
	nat     *testNAT
	addr    netip.Addr
	direct  atomic.Bool    // reaches the manager by its sockets
	packets chan [2][]byte // address of the sender, and packet
	tls     chan net.Conn
}

// Crosses implements [Link].
func (l *testLink) Crosses(addr netip.Addr) bool {
	return encap.IsNodeAddr(addr) || encap.IsNodeAddr(l.addr) && !l.direct.Load()
}

// Send implements [Link].
func (l *testLink) Send(to netip.Addr, packet []byte) {
	l.nat.mu.Lock()
	defer l.nat.mu.Unlock()
	peer := l.nat.nodes[to]
	if peer == nil || l.nat.cut || rand.Float64() < l.nat.loss {
		return
	}
	if ip, err := encap.ParseIP(packet); err == nil && ip.Protocol == encap.ProtocolTCP && l.nat.noTCP {
		return
	}
	select {
	case peer.packets <- [2][]byte{l.addr.AsSlice(), bytes.Clone(packet)}:
	default:
	}
}

// AcceptTLS implements [Link].
func (l *testLink) AcceptTLS(conn net.Conn) { l.tls <- conn }

// cutOff loses all packets until mend is called.
func (n *testNAT) cutOff() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cut = true
	for _, l := range n.nodes {
		l.direct.Store(false)
	}
}

func (n *testNAT) mend() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cut = false
}

// start runs a node at addr. Its address in gossip is advertised.
func (n *testNAT) start(t *testing.T, addr, advertised netip.Addr, dir string) (*testNode, *testLink) {
	t.Helper()
	l := &testLink{nat: n, addr: advertised, packets: make(chan [2][]byte, 1024), tls: make(chan net.Conn, 1)}
	cfg := Config{BindAddr: addr, AdvertiseAddr: advertised, StateDir: dir, Link: l}
	cfg.listen = func(cfg *Config) (memberlist.NodeAwareTransport, error) {
		if !encap.IsNodeAddr(advertised) {
			return listen(cfg)
		}
		home := *cfg // in a home of its own, where other nodes may have the same address
		home.BindAddr = freshAddr()
		return listen(&home)
	}
	node := startConfig(t, cfg)
	done := make(chan struct{})
	t.Cleanup(func() { close(done) })
	go func() {
		for {
			select {
			case p := <-l.packets:
				from, _ := netip.AddrFromSlice(p[0])
				node.ReceiveLink(from, p[1])
			case <-done:
				return
			}
		}
	}()
	n.mu.Lock()
	n.nodes[advertised] = l
	n.mu.Unlock()
	if err := node.SetKeys(testKeys(1, 2, 3)); err != nil {
		t.Fatal(err)
	}
	return node, l
}

// Two nodes with the same address in their own homes take part in gossip, although
// packets are lost. They return after the link was cut.
func TestNodesBehindNAT(t *testing.T) {
	t.Parallel()
	nat := &testNAT{nodes: make(map[netip.Addr]*testLink), loss: 0.05}
	addr := publicNet.Addr().Next()
	manager, _ := nat.start(t, addr, addr, t.TempDir())
	nodes, ids := []*testNode{manager}, []string{"manager", "alice", "bob"}
	for _, id := range ids[1:] {
		n, l := nat.start(t, homeAddr, encap.NodeAddr(id), t.TempDir())
		l.direct.Store(id == "bob")
		n.Join([]string{addr.String()})
		nodes = append(nodes, n)
	}
	swarm, s := newTestSwarm(t), new(sessions)
	for i, n := range nodes {
		n.join(0)
		n.add(0, i+1)
		n.identify(swarm, ids[i], s)
	}
	seen := func() {
		t.Helper()
		for _, n := range nodes {
			n.waitNodes(len(nodes))
			for i, owner := range nodes {
				n.waitNamed(0, i+1)
				if ep := n.find(0, i+1); ep.VTEP != owner.addr() {
					t.Errorf("%s has endpoint %d at %s, want %s", n.addr(), i+1, ep.VTEP, owner.addr())
				}
			}
		}
	}
	seen()
	for i, n := range nodes {
		eventually.True(t, "identities on a plain network", func() bool { return len(n.store.Load(testNet(0).ID).Identities) == 2 })
		for id, known := range n.store.Load(testNet(0).ID).Identities {
			if j := slices.Index(ids, id); j == i || known.Static != s.proven[id].Static || known.VTEP != nodes[j].addr() {
				t.Errorf("%s has identity %s as %+v", ids[i], id, known)
			}
		}
	}

	nat.cutOff()
	for _, n := range nodes {
		n.waitNodes(1)
	}
	nat.mend()
	seen()
}

// News crosses NAT in datagrams. Without them it would wait for the next full exchange over TCP.
func TestDatagramsCrossNAT(t *testing.T) {
	t.Parallel()
	nat := &testNAT{nodes: make(map[netip.Addr]*testLink)}
	addr := publicNet.Addr().Next().Next()
	manager, _ := nat.start(t, addr, addr, t.TempDir())
	alice, _ := nat.start(t, homeAddr, encap.NodeAddr("alice"), t.TempDir())
	alice.Join([]string{addr.String()})
	manager.join(0)
	alice.join(0)
	alice.add(0, 1)
	manager.waitNamed(0, 1)
	nat.mu.Lock()
	nat.noTCP = true
	nat.mu.Unlock()
	alice.add(0, 2)
	manager.waitNamed(0, 2)
}

// Connections that begin with a TLS handshake arrive at the Link unread. They wait for
// no other connection.
func TestGossipPortTLS(t *testing.T) {
	t.Parallel()
	nat := &testNAT{nodes: make(map[netip.Addr]*testLink)}
	addr := freshAddr()
	n, l := nat.start(t, addr, addr, t.TempDir())
	n.waitNodes(1)
	port := netip.AddrPortFrom(addr, DefaultPort).String()
	silent, err := net.Dial("tcp", port)
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	client, err := net.Dial("tcp", port)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	go func() {
		_ = tls.Client(client, &tls.Config{ServerName: "manager", MinVersion: tls.VersionTLS13}).Handshake()
	}()
	conn := <-l.tls
	defer conn.Close()
	header := make([]byte, 3)
	if _, err := io.ReadFull(conn, header); err != nil || header[0] != tlsHandshake || header[1] != 3 {
		t.Errorf("the connection begins with %x, error %v: want a TLS handshake", header, err)
	}
}

func TestNodeBehindNATHasNoSockets(t *testing.T) {
	t.Parallel()
	laptop, server := wiredPair(t, new(simNet), encap.NodeAddr("laptop"))
	laptop.ping(t, server)
	server.ping(t, laptop)
	for _, c := range []struct {
		from     memberlist.Transport
		to, want string
	}{
		{laptop.transport, "name:7946", errNoSockets.Error()},
		{laptop.NodeAwareTransport, server.port, errNoSockets.Error()},
		{new(transport), laptop.port, "no link"},
	} {
		_, err := c.from.WriteTo(nil, c.to)
		wantError(t, err, c.want)
		_, err = c.from.DialTimeout(c.to, time.Second)
		wantError(t, err, c.want)
	}
}

// A connection no longer counts when it has gone to the relay, and ends with the transport while it is silent or waits.
func TestSortedConnectionsAreReleased(t *testing.T) {
	t.Parallel()
	ln, err := net.Listen("tcp", netip.AddrPortFrom(freshAddr(), 0).String())
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	for _, first := range []string{"", "\x01", "\x16"} {
		relay := &testLink{tls: make(chan net.Conn)}
		tr := limitStreams(noSockets{}, nil, slog.New(slog.DiscardHandler))
		tr.linked = &linked{Link: relay}
		tr.limits.setMembers(func(netip.Addr) bool { return true })
		client, _ := net.Dial("tcp", ln.Addr().String())
		conn, _ := ln.Accept()
		io.WriteString(client, first)
		s := tr.limits.admit(conn)
		tr.done.Go(func() { tr.sort(s) })
		if first == "\x16" {
			(<-relay.tls).Close()
		}
		tr.close()
		tr.done.Wait()
		if _, err := tr.peek(conn); !errors.Is(err, net.ErrClosed) || len(tr.limits.open) > 0 {
			t.Errorf("%q: %v; %v still count", first, err, tr.limits.open)
		}
		client.Close()
	}
}

func TestLinkHasTheLimitsOfThePort(t *testing.T) {
	t.Parallel()
	laptop, server := wiredPair(t, new(simNet), encap.NodeAddr("laptop"))
	server.limits.open[laptop.cfg.AdvertiseAddr] = maxMemberStreams
	server.limits.setMembers(func(netip.Addr) bool { return true })
	conn, err := laptop.DialTimeout(server.port, testTimeout)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(testTimeout))
	if _, err := conn.Read(make([]byte, 1)); err != io.EOF || server.limits.refused.Load() == 0 {
		t.Errorf("%v; %d refusals", err, server.limits.refused.Load())
	}
}

func TestConnectionWithoutAFirstByte(t *testing.T) {
	t.Parallel()
	ln, err := net.Listen("tcp", netip.AddrPortFrom(freshAddr(), 0).String())
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	client, _ := net.Dial("tcp", ln.Addr().String())
	client.Close()
	socket, _ := ln.Accept()
	defer socket.Close()
	pipe, _ := net.Pipe()
	for conn, want := range map[net.Conn]string{socket: "closed", pipe: "not a socket"} {
		_, err := (&transport{closing: t.Context()}).peek(conn)
		wantError(t, err, want)
	}
}
