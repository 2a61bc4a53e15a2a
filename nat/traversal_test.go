package nat

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/nat/relay"
)

// patience is the time limit for conditions.
const patience = 20 * time.Second

// An internet carries messages between nodes at once. Its routers let in what answers a datagram
// that went out.
type internet struct {
	mu    sync.Mutex
	nodes map[netip.Addr]*testNode // by address in gossip
	cut   bool                     // between homes; relays go on
}

// A testNode is a node at a public address, by itself or behind a router that keeps ports.
type testNode struct {
	*Traversal
	net    *internet
	self   netip.Addr
	public netip.AddrPort
	sent   map[netip.AddrPort]bool // where its router expects answers from
	pings  []netip.AddrPort        // where it has sent pings to
}

func (n *internet) add(t *testing.T, self, public string, behindNAT bool) *testNode {
	node := &testNode{net: n, self: netip.MustParseAddr(public), sent: make(map[netip.AddrPort]bool)}
	node.public = netip.AddrPortFrom(node.self, 4789)
	data := node.public
	if behindNAT {
		node.self, data = encap.NodeAddr(self), netip.MustParseAddrPort("192.168.1.2:4789")
	}
	node.Traversal = New(Config{Self: node.self, Data: data, Log: slog.New(slog.DiscardHandler), Gossip: func(netip.Addr, []byte) {}})
	node.Connect(node, node)
	n.mu.Lock()
	n.nodes[node.self] = node
	n.mu.Unlock()
	var running sync.WaitGroup
	ctx, cancel := context.WithCancel(t.Context())
	running.Go(func() { _ = node.Run(ctx) })
	t.Cleanup(func() { cancel(); running.Wait() })
	return node
}

func (n *testNode) SetDirect(netip.Addr, netip.AddrPort) {}

func (n *testNode) SendMessage(vtep netip.Addr, to netip.AddrPort, b []byte) bool {
	n.net.mu.Lock()
	peer := n.net.nodes[vtep]
	from := n.public
	deliver := peer != nil
	if to.IsValid() {
		n.sent[to] = true
		if b[0] == kindPing {
			n.pings = append(n.pings, to)
		}
		deliver = deliver && !n.net.cut && to == peer.public && (!encap.IsNodeAddr(peer.self) || peer.sent[from])
	} else {
		from = netip.AddrPort{}
	}
	n.net.mu.Unlock()
	if deliver {
		if to.IsValid() {
			peer.Heard(n.self, from)
		}
		peer.Message(n.self, from, b)
	}
	return true
}

func (n *testNode) Indexes(netip.Addr) []uint32                     { return nil }
func (n *testNode) SetRelay(netip.Addr, netip.AddrPort, []uint32)   {}
func (n *testNode) Forward(netip.AddrPort, uint32, netip.Addr) bool { return false }
func (n *testNode) ReceiveRelayed(netip.Addr, []byte)               {}
func (n *testNode) Exchanged(netip.Addr) (packets uint64, ok bool)  { return 1, true }
func (n *testNode) Send(to netip.Addr, k relay.Kind, b []byte) bool {
	n.peer(to).Receive(n.self, k, b)
	return true
}
func (n *testNode) Accept(net.Conn) {}
func (n *testNode) Reaches(netip.Addr) (netip.Addr, time.Duration, bool) {
	return netip.Addr{}, 0, false
}

func (n *testNode) peer(addr netip.Addr) *testNode {
	n.net.mu.Lock()
	defer n.net.mu.Unlock()
	return n.net.nodes[addr]
}

// Two homes with the same private address find a direct path, lose it, and find it again. Gossip
// follows it.
func TestDirectPath(t *testing.T) {
	world := &internet{nodes: make(map[netip.Addr]*testNode)}
	server := world.add(t, "server", "198.51.100.1", false)
	alice := world.add(t, "alice", "198.51.100.11", true)
	bob := world.add(t, "bob", "198.51.100.12", true)
	all := []netip.Addr{server.self, alice.self, bob.self}
	for _, n := range world.nodes {
		n.SetPeers(all)
	}
	eventually.Within(patience).True(t, "the server and alice have a direct path", func() bool {
		a, _ := alice.Path(server.self)
		s, _ := server.Path(alice.self)
		return a.Direct == server.public && s.Direct == alice.public
	})
	eventually.Within(patience).True(t, "alice and bob have a direct path", func() bool {
		a, _ := alice.Path(bob.self)
		b, _ := bob.Path(alice.self)
		return a.Direct == bob.public && b.Direct == alice.public
	})
	world.mu.Lock()
	world.cut = true
	world.mu.Unlock()
	eventually.Within(patience).True(t, "packets leave the path that was cut", func() bool {
		a, _ := alice.Path(bob.self)
		return !a.Direct.IsValid()
	})
	world.mu.Lock()
	world.cut = false
	for _, to := range bob.pings {
		if to != alice.public && to != server.public && to != netip.MustParseAddrPort("192.168.1.2:4789") {
			t.Errorf("bob sent a ping to %s, which nobody has named", to)
		}
	}
	world.mu.Unlock()
	eventually.Within(patience).True(t, "the direct path returns", func() bool {
		a, _ := alice.Path(bob.self)
		return a.Direct == bob.public
	})
}

func FuzzCall(f *testing.F) {
	f.Add(putCandidates(kindCall, []netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:4789"), netip.MustParseAddrPort("[2001:db8::1]:4789")})[1:])
	f.Fuzz(func(t *testing.T, b []byte) {
		list := parseCandidates(b)
		if again := parseCandidates(putCandidates(kindCall, list)[1:]); !slices.Equal(list, again) {
			t.Errorf("%v becomes %v", list, again)
		}
	})
}

func TestSwitchAndRelayAreConnected(t *testing.T) {
	simulate(t, func(w *world, _ *simNode) {
		alice, bob := w.homes()
		alice.Relay(bob.self, []byte("sealed"))
		bob.Message(alice.self, alice.local, nil)
		w.quiet(time.Second)
		w.do(func() {
			if !slices.Equal(bob.relayed, []string{"sealed"}) {
				w.t.Errorf("the switch got %q", bob.relayed)
			}
		})
		near, far := net.Pipe()
		if alice.AcceptTLS(near); far.SetDeadline(time.Time{}) == nil {
			w.t.Error("the relay did not get the connection")
		}
	})
}

func TestNewSourceIsPingedAtOnce(t *testing.T) {
	simulate(t, func(w *world, _ *simNode) {
		alice, bob := w.homes()
		heard := func() { alice.Heard(bob.self, netip.AddrPortFrom(bob.public, 5000)) }
		alice.sends(kindPing, 0, 0, heard) // at rest
		w.talk(alice, bob, time.Second)
		time.Sleep(time.Millisecond) // between two checks
		alice.sends(kindPing, 1, 1, heard)
		alice.sends(kindPing, 0, 0, heard)
	})
}

// A recorder is a basic switch that notes where packets and messages go.
type recorder struct {
	testNode
	direct, messages []netip.AddrPort
}

func (r *recorder) SetDirect(_ netip.Addr, to netip.AddrPort) { r.direct = append(r.direct, to) }

func (r *recorder) SendMessage(_ netip.Addr, to netip.AddrPort, _ []byte) bool {
	r.messages = append(r.messages, to)
	return true
}

func TestBasicSwitch(t *testing.T) {
	n, sw, bob, now := New(Config{}), new(recorder), encap.NodeAddr("bob"), time.Now()
	n.Connect(sw, sw)
	none := []netip.AddrPort{{}}
	n.sw.SendVia(bob, dataplane.Via{To: netip.MustParseAddrPort(home), Relayed: true}, nil)
	if !slices.Equal(sw.messages, none) {
		t.Errorf("a message for a UDP relay goes to %v, want TLS", sw.messages)
	}
	n.SetPeers([]netip.Addr{bob})
	n.handleRequests(now)
	for range 3 {
		now = now.Add(time.Hour)
		if next := n.checkDue(now); next.IsZero() || n.Paths()[bob].Resting {
			t.Error("a path rests that the switch cannot wake")
		}
	}
	n.SetPeers(nil)
	n.handleRequests(now)
	if len(n.Paths()) != 0 || !slices.Equal(sw.direct, none) {
		t.Errorf("without peers the paths are %v, and the switch was told %v", n.Paths(), sw.direct)
	}
}

func TestFloodOfMessagesIsBounded(t *testing.T) {
	n := New(Config{})
	for range 2 * maxEvents {
		n.Message(encap.NodeAddr("bob"), netip.AddrPort{}, putPing(kindPing, 1, 1400))
	}
	if waiting, e := len(n.events), <-n.events; waiting != maxEvents || len(e.b) != 1+idLen {
		t.Errorf("%d messages of %d bytes wait", waiting, len(e.b))
	}
}
