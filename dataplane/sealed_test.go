package dataplane_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/crypto/swarmtest"
	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

const sealedVNI = encap.VNI(4099)

var epoch = []crypto.Epoch{{Tag: 7, Key: []byte("sixteen byte key")}}

// A sealedNode is a node with sessions, and with a task on each of its networks.
type sealedNode struct {
	id       string
	host     *lab.Host
	addr     netip.Addr
	vtep     netip.Addr // in gossip; behind NAT another address
	sw       *dataplane.Switch
	engine   *crypto.Engine
	identity *crypto.Identity
}

// A sealedWorld has nodes of one swarm on one Ethernet.
type sealedWorld struct {
	t     *testing.T
	v6    bool
	lab   *lab.Lab
	ca    *swarmtest.CA
	nodes []*sealedNode
	snap  *directory.Snapshot
	wire  *lab.Wire    // of the first node
	ahead atomic.Int64 // how far the engines' clock is ahead, in nanoseconds

	traversal func(*sealedNode) dataplane.Traversal // nil: no node is behind NAT
}

// sealed returns n nodes on an encrypted network without endpoints. tune can change
// them before they learn each other's addresses and begin handshakes.
func sealed(t *testing.T, n int, v6 bool, tune ...func(*sealedWorld)) *sealedWorld {
	t.Helper()
	return sealedAcross(t, n, v6, nil, tune...)
}

// sealedAcross is like sealed, but the traversal connects nodes behind NAT.
func sealedAcross(t *testing.T, n int, v6 bool, traversal func(*sealedNode) dataplane.Traversal, tune ...func(*sealedWorld)) *sealedWorld {
	t.Helper()
	names := []string{"n1", "n2", "n3"}[:n]
	l, hosts := star(t, names...)
	ca, err := swarmtest.New("cluster")
	if err != nil {
		t.Fatal(err)
	}
	w := &sealedWorld{t: t, v6: v6, lab: l, ca: ca, traversal: traversal}
	for i, h := range hosts {
		w.start(names[i], h, under(i+1, v6))
	}
	w.snap = network("net", sealedVNI, v6)
	w.snap.Encrypted, w.snap.MTU = true, encap.DefaultEncryptedMTU
	if v6 {
		w.snap.MTU = encap.DefaultEncryptedMTU6
	}
	w.snap.Identities = make(map[string]directory.Identity)
	for _, n := range w.nodes {
		w.snap.Identities[n.id] = directory.Identity{NodeID: n.id, Static: n.identity.Statement().Static, VTEP: n.vtep}
		w.snap.Peers[n.vtep] = n.id
	}
	w.wire = hosts[0].Wire("eth0")
	for _, f := range tune {
		f(w)
	}
	w.publish(func(*directory.Snapshot) {})
	return w
}

// start creates a node and runs it until the test ends.
func (w *sealedWorld) start(id string, h *lab.Host, addr netip.Addr) *sealedNode {
	w.t.Helper()
	n := &sealedNode{id: id, host: h, addr: addr, vtep: addr}
	cred, err := w.ca.Worker(id)
	if err != nil {
		w.t.Fatal(err)
	}
	keys, err := crypto.NewKeys()
	if err != nil {
		w.t.Fatal(err)
	}
	if n.identity, err = keys.Identify(cred); err != nil {
		w.t.Fatal(err)
	}
	n.engine, err = crypto.New(crypto.Config{
		Identity: func() *crypto.Identity { return n.identity },
		Send:     func(to netip.Addr, b []byte) { n.sw.SendControl(to, b) },
		Changed:  func(string) { n.sw.SessionsChanged() },
		Clock:    func() time.Time { return time.Now().Add(time.Duration(w.ahead.Load())) },
	})
	if err != nil {
		w.t.Fatal(err)
	}
	n.engine.SetEpochs(epoch)
	if err := h.Do(func() (err error) {
		cfg := dataplane.Config{Underlay: netip.AddrPortFrom(addr, encap.VXLANPort), Sessions: n.engine, Seal: directory.SealPublic}
		if w.traversal != nil {
			cfg.Traversal = w.traversal(n)
		}
		n.sw, err = dataplane.New(cfg)
		return err
	}); err != nil {
		w.t.Fatal(err)
	}
	run(w.t, "sessions", n.engine.Run)
	run(w.t, "switch", n.sw.Run)
	w.nodes = append(w.nodes, n)
	return n
}

// run runs a part of a node until the test ends.
func run(t *testing.T, name string, part func(context.Context) error) {
	ctx, stop := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- part(ctx) }()
	t.Cleanup(func() {
		stop()
		if err := <-done; err != nil {
			t.Errorf("%s: %v", name, err)
		}
	})
}

// publish passes a changed copy of the network's snapshot to every node.
func (w *sealedWorld) publish(change func(*directory.Snapshot)) {
	next := *w.snap
	next.Version++
	change(&next)
	w.snap = &next
	for _, n := range w.nodes {
		n.sw.SetNetwork(w.snap)
		n.meet(w)
	}
}

// meet tells a node's engine about the other nodes, so that it makes sessions with
// them.
func (n *sealedNode) meet(w *sealedWorld) {
	var peers []crypto.PeerInfo
	for _, o := range w.nodes {
		if _, on := w.snap.Identities[o.id]; on && o != n {
			peers = append(peers, crypto.PeerInfo{
				NodeID: o.id, Static: o.identity.Statement().Static, Addr: o.vtep, Policies: []crypto.Policy{crypto.Auto},
			})
		}
	}
	n.engine.SetPeers(peers)
}

// claim announces an endpoint on node n.
func (n *sealedNode) claim(addr netip.Addr) netOption {
	return func(s *directory.Snapshot) {
		s.Endpoints = s.Endpoints.With(addr, &directory.Endpoint{
			ID: "ep-" + addr.String(), Addr: addr, MAC: encap.EndpointMAC(addr), VTEP: n.vtep, Owner: n.id,
		})
	}
}

// task creates a namespace with a port on a node.
func (w *sealedWorld) task(n *sealedNode, addr string) *lab.Host {
	w.t.Helper()
	h, a := w.lab.Host("task"+addr[len(addr)-1:]), netip.MustParseAddr(addr)
	plug(w.t, n.sw, h, "eth0", w.snap, a)
	w.publish(n.claim(a))
	return h
}

func ping(t *testing.T, from *lab.Host, to string, p lab.Ping, d time.Duration) error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	return from.Ping(ctx, netip.MustParseAddr(to), p)
}

// session waits for a session from one node to another.
func (w *sealedWorld) session(from, to *sealedNode) *crypto.Session {
	w.t.Helper()
	var s *crypto.Session
	w.until("a session from "+from.id+" to "+to.id, func() bool {
		s = from.engine.Peer(to.id, crypto.Auto).Sending()
		return s != nil
	})
	return s
}

func (w *sealedWorld) until(what string, ok func() bool) {
	w.t.Helper()
	if !eventually.Within(testTimeout).Holds(ok) {
		var all string
		for _, n := range w.nodes {
			all += fmt.Sprintf("\n%s: %v, sessions %+v", n.id, drops(n.sw), n.engine.Stats())
		}
		w.t.Fatalf("not within %v: %s%s", testTimeout, what, all)
	}
}

// dropped waits until a node has dropped packets for a reason.
func (w *sealedWorld) dropped(n *sealedNode, why dataplane.Drop, want uint64) {
	w.t.Helper()
	w.until(fmt.Sprintf("%d packets dropped as %s", want, why), func() bool { return drops(n.sw)[why.String()] >= want })
}

// nothingClear checks that the captured packets contain neither VXLAN frames nor
// the canary.
func (w *sealedWorld) nothingClear(canary []byte) {
	w.t.Helper()
	ctx := limited(w.t)
	for datagrams := 0; ; {
		f, err := w.wire.Next(ctx)
		if err != nil {
			if datagrams == 0 {
				w.t.Error("no packets captured: the test proves nothing")
			}
			return
		}
		if bytes.Contains(f.Data, canary) {
			w.t.Fatalf("plaintext captured: %q", f.Data)
		}
		if p, ok := udpPayload(f.Data, encap.VXLANPort); ok {
			if datagrams++; datagrams == 1 { // further ones follow
				short, cancel := context.WithTimeout(w.t.Context(), 200*time.Millisecond)
				defer cancel()
				ctx = short
			}
			if _, _, err := encap.ParseVXLAN(p, encap.ReservedIgnore); err == nil {
				w.t.Fatalf("VXLAN frame captured: % x", p[:min(len(p), 40)])
			}
		}
	}
}

// udpPayload returns the payload of an Ethernet frame's UDP datagram to a port.
func udpPayload(frame []byte, port uint16) ([]byte, bool) {
	_, _, _, payload, err := encap.ParseEthernet(frame)
	if err != nil {
		return nil, false
	}
	ip, err := encap.ParseIP(payload)
	if err != nil || ip.Protocol != encap.ProtocolUDP || len(ip.Payload()) < encap.UDPHeaderLen {
		return nil, false
	}
	u := ip.Payload()
	return u[encap.UDPHeaderLen:], uint16(u[2])<<8|uint16(u[3]) == port
}

// On an encrypted network packets of exactly the MTU arrive, and larger ones get an
// ICMP error. TCP data arrives unchanged, and captured packets contain no
// plaintext. The first ping is not lost, although there is no session yet.
func TestSealed(t *testing.T) {
	for _, v6 := range []bool{false, true} {
		t.Run(fmt.Sprintf("underlay6=%t", v6), func(t *testing.T) {
			w := sealed(t, 2, v6)
			a, b := w.task(w.nodes[0], "10.0.0.1"), w.task(w.nodes[1], "10.0.0.2")
			mtu := map[bool]int{false: 1424, true: 1404}[v6]
			if w.snap.MTU != mtu {
				t.Fatalf("MTU %d, want %d", w.snap.MTU, mtu)
			}
			if err := ping(t, a, "10.0.0.2", lab.Ping{Size: mtu, DF: true}, testTimeout); err != nil {
				t.Fatalf("ping of %d bytes: %v", mtu, err)
			}
			if err := ping(t, a, "10.0.0.2", lab.Ping{Size: mtu + 1, DF: true}, testTimeout); !errors.Is(err, unix.EMSGSIZE) {
				t.Errorf("ping of %d bytes: %v, want EMSGSIZE", mtu+1, err)
			}
			transfer(t, a, b, netip.MustParseAddr("10.0.0.2"), 4<<20)
			w.nothingClear(noise(4<<20, 1)[1000:1032])
			for _, n := range w.nodes {
				checkLedger(t, n.sw)
				if p := n.sw.Stats().Peers; len(p) != 1 || p[0].Out.Bytes < 4<<20 || p[0].In.Bytes < 4<<20 {
					t.Errorf("%s counts traffic with its peer as %+v", n.id, p)
				}
				d := drops(n.sw)
				delete(d, dataplane.DropMulticast.String()) // routers that the kernel looks for
				delete(d, dataplane.DropTooBig.String())
				delete(d, dataplane.DropQueue.String()) // TCP fills the receive buffer
				if len(d) > 0 {
					t.Errorf("%s dropped %v, want none", n.id, d)
				}
			}
		})
	}
}

// A plain VXLAN frame for an encrypted network is dropped, whoever sends it. So is
// an encrypted one without a session.
func TestClearFrameRefused(t *testing.T) {
	w := sealed(t, 2, false)
	w.task(w.nodes[0], "10.0.0.1")
	w.task(w.nodes[1], "10.0.0.2")
	w.session(w.nodes[0], w.nodes[1])
	conn := speaker(w.t, w.nodes[1].host, under4(2))
	open := frame{vni: sealedVNI, from: netip.MustParseAddr("10.0.0.2"), to: netip.MustParseAddr("10.0.0.1")}.marshal()
	before := w.nodes[0].sw.Stats().Total.PortOut.Packets
	for range 5 {
		w.send(conn, w.nodes[0], open)
	}
	w.dropped(w.nodes[0], dataplane.DropClearText, 5)
	stray := append([]byte{byte(crypto.Transport), 0xff, 0xff, 0xfe}, make([]byte, 100)...)
	w.send(conn, w.nodes[0], stray)
	w.dropped(w.nodes[0], dataplane.DropUnknownSession, 1)
	if after := w.nodes[0].sw.Stats().Total.PortOut.Packets; after != before {
		t.Errorf("%d packets were delivered, want none", after-before)
	}
	checkLedger(t, w.nodes[0].sw)
}

// speaker opens a socket at a node's own address and another port.
func speaker(t *testing.T, h *lab.Host, addr netip.Addr) *net.UDPConn {
	t.Helper()
	var conn *net.UDPConn
	if err := h.Do(func() (err error) {
		conn, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(addr, 0)))
		return err
	}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func (w *sealedWorld) send(conn *net.UDPConn, to *sealedNode, b []byte) {
	w.t.Helper()
	if _, err := conn.WriteToUDPAddrPort(b, to.sw.UnderlayAddr()); err != nil {
		w.t.Fatal(err)
	}
}

// sealBy encrypts an inner packet like a node.
func (w *sealedWorld) sealBy(n, to *sealedNode, src, dst string) []byte {
	w.t.Helper()
	return w.seal(w.session(n, to), w.inner(src, dst))
}

// seal encrypts data for the peer of a session.
func (w *sealedWorld) seal(s *crypto.Session, text []byte) []byte {
	w.t.Helper()
	b := make([]byte, crypto.Overhead+len(text))
	copy(b[crypto.HeaderLen:], text)
	counter, ok := s.Reserve(1)
	if !ok {
		w.t.Fatal("the session cannot encrypt")
	}
	s.Seal(b, len(b), counter)
	return b
}

// Packets that a node must not send are dropped with the right reason, even if they
// are encrypted properly.
func TestSealedRules(t *testing.T) {
	w := sealed(t, 3, false)
	n1, n2, n3 := w.nodes[0], w.nodes[1], w.nodes[2]
	w.task(n1, "10.0.0.1")
	w.task(n2, "10.0.0.2")
	w.publish(n3.claim(netip.MustParseAddr("10.0.0.3")))
	conn := speaker(w.t, n2.host, n2.addr)

	w.send(conn, n1, w.sealBy(n2, n1, "10.0.0.3", "10.0.0.1"))
	w.dropped(n1, dataplane.DropStolenSource, 1)
	w.send(conn, n1, w.sealBy(n2, n1, "192.0.2.77", "10.0.0.1"))
	w.dropped(n1, dataplane.DropForeignSource, 1)
	w.send(conn, n1, w.sealBy(n2, n1, "10.0.0.2", "10.0.0.9"))
	w.dropped(n1, dataplane.DropNoEndpoint, 1)
	w.send(conn, n1, w.sealBy(n2, n1, "10.0.0.2", "10.0.0.3"))
	w.dropped(n1, dataplane.DropSplitHorizon, 1)

	// A damaged copy that arrives first does not use up the counter.
	again := w.sealBy(n2, n1, "10.0.0.2", "10.0.0.1")
	damaged := bytes.Clone(again)
	damaged[40] ^= 1
	w.send(conn, n1, damaged)
	w.dropped(n1, dataplane.DropBadSealed, 1)
	before := n1.sw.Stats().Total.PortOut.Packets
	for range 10 {
		w.send(conn, n1, bytes.Clone(again))
	}
	w.dropped(n1, dataplane.DropReplayed, 9)
	w.until("a datagram sent ten times is delivered once", func() bool { return n1.sw.Stats().Total.PortOut.Packets == before+1 })

	// A member of the swarm that is not on the network, with its own identity.
	s3 := w.sealBy(n3, n1, "10.0.0.3", "10.0.0.1")
	w.publish(func(s *directory.Snapshot) {
		s.Identities = map[string]directory.Identity{n1.id: s.Identities[n1.id], n2.id: s.Identities[n2.id]}
	})
	w.send(speaker(w.t, n3.host, n3.addr), n1, s3)
	w.until("n3's packet is refused", func() bool {
		d := drops(n1.sw)
		return d[dataplane.DropForeignNode.String()]+d[dataplane.DropUnknownSession.String()]+d[dataplane.DropBadSealed.String()] >= 2
	})
	checkLedger(t, n1.sw)
}

// A packet from an endpoint that gossip has not announced waits for the
// announcement. It is delivered then, or dropped after a timeout.
func TestUnannouncedSource(t *testing.T) {
	t.Parallel()
	w := sealed(t, 2, false)
	n1, n2 := w.nodes[0], w.nodes[1]
	w.task(n1, "10.0.0.1")
	w.task(n2, "10.0.0.2")
	conn := speaker(w.t, n2.host, n2.addr)
	before := n1.sw.Stats().Total.PortOut.Packets

	w.send(conn, n1, w.sealBy(n2, n1, "10.0.0.7", "10.0.0.1"))
	w.until("the packet is held", func() bool { return n1.sw.Stats().Total.Held == 1 })
	w.publish(n2.claim(netip.MustParseAddr("10.0.0.7")))
	w.until("the packet is delivered", func() bool { return n1.sw.Stats().Total.PortOut.Packets == before+1 })

	w.send(conn, n1, w.sealBy(n2, n1, "10.0.0.8", "10.0.0.1"))
	w.dropped(n1, dataplane.DropUnclaimed, 1)

	w.send(conn, n1, w.sealBy(n2, n1, "10.0.0.9", "10.0.0.1"))
	w.until("the packet is held", func() bool { return n1.sw.Stats().Total.Held == 1 })
	w.publish(n1.claim(netip.MustParseAddr("10.0.0.9")))
	w.dropped(n1, dataplane.DropStolenSource, 1)
	checkLedger(t, n1.sw)
}

// Without a common key no packets are sent. Those that waited are counted as
// dropped.
func TestNoSession(t *testing.T) {
	t.Parallel()
	w := sealed(t, 2, false, func(w *sealedWorld) {
		w.nodes[1].engine.SetEpochs([]crypto.Epoch{{Tag: 7, Key: []byte("another key....!")}})
	})
	a := w.task(w.nodes[0], "10.0.0.1")
	w.task(w.nodes[1], "10.0.0.2")
	if err := ping(t, a, "10.0.0.2", lab.Ping{}, 500*time.Millisecond); err == nil {
		t.Fatal("nodes with different keys reach each other")
	}
	w.dropped(w.nodes[0], dataplane.DropNoSession, 1)
	w.nothingClear([]byte("no canary"))
	checkLedger(t, w.nodes[0].sw)
}

// If the underlay's MTU is too small for the network's, senders are told the right
// one and adapt.
func TestSealedSmallUnderlay(t *testing.T) {
	w := sealed(t, 2, false)
	for _, n := range w.nodes {
		link, err := n.host.Netlink().LinkByName("eth0")
		if err == nil {
			err = n.host.Netlink().LinkSetMTU(link, 1400)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	a, b := w.task(w.nodes[0], "10.0.0.1"), w.task(w.nodes[1], "10.0.0.2")
	const passes = 1400 - 74 // outer IP and UDP 28, header 12, shim 4, Ethernet 14, tag 16
	fits := encap.EncryptedInnerMTU(1400, false)
	if err := ping(t, a, "10.0.0.2", lab.Ping{Size: passes, DF: true}, testTimeout); err != nil {
		t.Fatal(err)
	}
	_ = ping(t, a, "10.0.0.2", lab.Ping{Size: passes + 1, DF: true}, time.Second) // lost: the size shows only after encryption
	w.until("the sender knows the path MTU", func() bool {
		return errors.Is(ping(t, a, "10.0.0.2", lab.Ping{Size: fits + 1, DF: true}, time.Second), unix.EMSGSIZE)
	})
	transfer(t, a, b, netip.MustParseAddr("10.0.0.2"), 2<<20)
	for _, n := range w.nodes {
		checkLedger(t, n.sw)
	}
}

// All code that could send an encrypted network's packets in plaintext is in one
// file, which encrypted networks do not use.
func TestOneFileWritesVXLAN(t *testing.T) {
	files, err := filepath.Glob("*.go")
	if err != nil || len(files) < 10 {
		t.Fatalf("found %d source files, error %v", len(files), err)
	}
	found := false
	for _, name := range files {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		src, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		uses := bytes.Contains(src, []byte("encap.PutVXLAN")) || bytes.Contains(src, []byte("encap.ParseVXLAN"))
		if uses && name != "plain.go" {
			t.Errorf("%s writes or reads VXLAN, which only plain.go may do", name)
		}
		found = found || uses
	}
	if !found {
		t.Error("no file writes VXLAN: the test proves nothing")
	}
}
