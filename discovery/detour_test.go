package discovery

import (
	"log/slog"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// A firewall blocks datagrams from b to a, and opens later.
func TestDetourBeginsAndEnds(t *testing.T) {
	var a, b detours
	addrA, addrB := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")
	ping, now := []byte("ping"), time.Now()

	if a.sent(addrB, ping, now) != nil {
		t.Fatal("the first datagram takes a detour")
	}
	a.suspect(addrB, false, now.Add(silenceTime/2))
	if a.sent(addrB, ping, now) != nil {
		t.Fatal("a detour begins before an answer is due")
	}

	now = now.Add(silenceTime)
	a.suspect(addrB, false, now)
	asking := a.sent(addrB, ping, now)
	if asking == nil {
		t.Fatal("no detour to a silent port")
	}
	if got := b.heardLink(addrA, asking, now); string(got) != "ping" {
		t.Fatalf("the peer receives %q", got)
	}
	b.heardPort(addrA)
	if b.sent(addrA, ping, now) == nil {
		t.Fatal("the peer does not answer via the link")
	}

	a.heardPort(addrB)
	if a.sent(addrB, ping, now) != nil {
		t.Error("the detour outlasts the firewall")
	}
	if b.sent(addrA, ping, now.Add(askedTime)) != nil {
		t.Error("the peer's detour outlasts the request")
	}
}

func TestDetoursAreBounded(t *testing.T) {
	var d detours
	addr := netip.MustParseAddr("10.0.0.1")
	d.heardPort(addr)
	if len(d.byAddr) != 0 {
		t.Error("a stranger's datagram makes an entry")
	}
	for range maxDetours + 1 {
		d.sent(addr, nil, time.Now())
		addr = addr.Next()
	}
	if len(d.byAddr) > maxDetours {
		t.Errorf("%d entries, want at most %d", len(d.byAddr), maxDetours)
	}
}

// A wire is a Link to one other transport. Only a node behind NAT needs it.
type wire struct {
	Link
	from, to *Config
}

func (w wire) Crosses(addr netip.Addr) bool {
	return encap.IsNodeAddr(addr) || encap.IsNodeAddr(w.from.AdvertiseAddr)
}

func (w wire) Send(_ netip.Addr, packet []byte) {
	if s := w.to.linkStack.Load(); s != nil {
		s.Receive(w.from.AdvertiseAddr, packet)
	}
}

// A wiredNode has a transport, but does not gossip.
type wiredNode struct {
	*Discovery
	*transport
	port string
}

// wiredPair returns two nodes with a link between them. Their ports are on sim.
func wiredPair(t *testing.T, sim *simNet, first netip.Addr) (a, b *wiredNode) {
	a, b = new(wiredNode), new(wiredNode)
	for n, addr := range map[*wiredNode]netip.Addr{a: first, b: freshAddr()} {
		d, err := New(Config{AdvertiseAddr: addr, StateDir: t.TempDir(), Link: wire{}, Detours: true, Log: slog.New(slog.DiscardHandler), listen: sim.listen}, new(sessions))
		if err != nil {
			t.Fatal(err)
		}
		n.Discovery, n.port = d, netip.AddrPortFrom(addr, DefaultPort).String()
	}
	for n, other := range map[*wiredNode]*wiredNode{a: b, b: a} {
		n.cfg.Link = wire{from: &n.cfg, to: &other.cfg}
		base, _ := n.cfg.listen(&n.cfg)
		linked, err := openLink(&n.cfg)
		if err != nil {
			t.Fatal(err)
		}
		n.transport = limitStreams(base, linked, n.cfg.Log)
		n.roundTrips = n.cfg.roundTrips
		t.Cleanup(func() { n.Shutdown() })
	}
	return a, b
}

func (n *wiredNode) ping(t *testing.T, to *wiredNode) {
	t.Helper()
	if _, err := n.WriteTo([]byte("ping"), to.port); err != nil {
		t.Fatal(err)
	}
	select {
	case p := <-to.PacketCh():
		if string(p.Buf) != "ping" || p.From.String() != n.port {
			t.Errorf("%q from %v", p.Buf, p.From)
		}
	case <-time.After(testTimeout):
		t.Fatal("no datagram")
	}
}

func TestGossipPassesABlockedPort(t *testing.T) {
	t.Parallel()
	sim := new(simNet)
	a, b := wiredPair(t, sim, freshAddr())
	a.ping(t, b)
	b.ping(t, a)
	peer := b.cfg.AdvertiseAddr
	sim.setSide(peer, 1)
	conn, err := a.DialTimeout(b.port, testTimeout)
	if err != nil || a.RoundTrips()[peer] == 0 {
		t.Fatalf("%v; round trips: %v", err, a.RoundTrips())
	}
	conn.Close()
	a.ping(t, b)
	b.ping(t, a)

	a.cfg.detours.heardLink(peer, []byte{0}, time.Now().Add(blockedTime))
	if got := a.BlockedPeers(); !slices.Equal(got, []netip.Addr{peer}) || len(b.BlockedPeers())+len(quiet(t).BlockedPeers()) > 0 {
		t.Errorf("blocked peers: %v; at the other node %v", got, b.BlockedPeers())
	}
	sim.mend(peer)
	b.WriteTo([]byte("both ways"), a.port)
	eventually.True(t, "the detour ends", func() bool { return len(a.BlockedPeers()) == 0 })
}

// A node whose port refuses connections most likely does not run, so the link gets little time.
func TestRefusedConnectionFailsSoon(t *testing.T) {
	t.Parallel()
	a, _ := wiredPair(t, new(simNet), freshAddr())
	refusing, nobody := &transport{NodeAwareTransport: refusingPort{dials: new(atomic.Int32)}, linked: a.linked, closing: t.Context()}, freshAddr()
	a.cfg.detours.sent(nobody, nil, time.Now().Add(-silenceTime))
	began := time.Now()
	if _, err := refusing.DialTimeout(netip.AddrPortFrom(nobody, DefaultPort).String(), time.Minute); err == nil || time.Since(began) >= time.Minute {
		t.Errorf("%v after %v", err, time.Since(began))
	}
	if a.cfg.detours.sent(nobody, nil, time.Now()) == nil {
		t.Error("a connection after silence begins no detour")
	}
}
