package nattraversal

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/nattraversal/relay"
)

const (
	dataPort   = 4789
	sourcePort = 40000
	oneWay     = 10 * time.Millisecond
)

// A world connects traversals in the virtual time of package synctest. Its first node is the relay.
// Routers let in only answers, for 30 s.
type world struct {
	t *testing.T

	mu       sync.Mutex
	nodes    []*simNode
	messages int                          // of all kinds
	sentTo   map[netip.AddrPort]time.Time // last datagram
}

// A simNode is a node's switch, relay client and router. The world's lock guards it.
type simNode struct {
	*Traversal
	w     *world
	self  netip.Addr
	local netip.AddrPort

	public    netip.Addr
	symmetric bool                         // its router takes a new port for each destination
	noProbes  bool                         // no network sends it VXLAN, so it gets no probes inside VXLAN
	offline   bool                         // only its LAN works
	noUDP     bool                         // none comes in
	noVXLAN   bool                         // none comes in
	mtu       int                          // of its line, as UDP payload
	flows     map[netip.AddrPort]time.Time // of its router, by destination
	gossip    int                          // packets received
	paths     map[netip.Addr]*simPath
	forwards  map[netip.Addr]bool // VTEPs to which it forwards

	noSession bool         // its handshakes fail
	noRelay   bool         // it knows that no relay reaches the others
	linkMTU   int          // of its interface, as UDP payload; 0: unknown
	slack     int          // bytes by which its networks need less than usual
	index     uint32       // of its sessions
	sent      map[byte]int // messages, by kind
	relayed   []string     // sealed datagrams that came via the relay
}

// A simPath is what a switch was told.
type simPath struct {
	direct, relay netip.AddrPort
	mtu           int
	detour, awake bool
	noVXLAN       bool
	packets       uint64
	detours       int // begun
	fallback      netip.AddrPort
	indexes       []uint32 // for the relay
	pingID        []byte   // of the last native ping
	wanted        int      // sessions
}

// simulate runs a test in a world with a server.
func simulate(t *testing.T, test func(w *world, server *simNode)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := &world{t: t, sentTo: make(map[netip.AddrPort]time.Time)}
		test(w, w.add("198.51.100.1", ""))
	})
}

// add starts a node with a public address: its own, or with a private one that of its router.
func (w *world) add(public, private string) *simNode {
	n := &simNode{
		w: w, public: netip.MustParseAddr(public), mtu: 1472, flows: make(map[netip.AddrPort]time.Time),
		paths: make(map[netip.Addr]*simPath), forwards: make(map[netip.Addr]bool), sent: make(map[byte]int),
	}
	n.self, n.local = n.public, netip.AddrPortFrom(n.public, dataPort)
	if private != "" {
		n.self, n.local = encap.NodeAddr(public+private), netip.MustParseAddrPort(private)
	}
	n.Traversal = New(Config{Self: n.self, Data: n.local, PeerPort: dataPort, Gossip: func(netip.Addr, []byte) { w.do(func() { n.gossip++ }) }})
	n.Connect(simSwitch{n}, simRelay{n})
	w.do(func() {
		for _, other := range w.nodes {
			n.paths[other.self], other.paths[n.self] = new(simPath), new(simPath)
		}
		w.nodes = append(w.nodes, n)
	})
	ctx, cancel := context.WithCancel(context.Background())
	go func() { _ = n.Run(ctx) }()
	w.t.Cleanup(cancel)
	for _, node := range w.nodes {
		node.PathsChanged()
	}
	synctest.Wait()
	return n
}

func (w *world) do(f func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f()
}

// talk lets packets flow between two nodes for some time.
func (w *world) talk(a, b *simNode, d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		a.packet(b)
		b.packet(a)
	}
}

func (n *simNode) packet(to *simNode) {
	var awake bool
	n.w.do(func() {
		p := n.paths[to.self]
		awake, p.awake = p.awake, true
		p.packets++
	})
	if !awake {
		n.Wake(to.self)
	}
}

// told returns what the node's switch was told about a peer.
func (n *simNode) told(peer *simNode) (p simPath) {
	n.w.do(func() { p = *n.paths[peer.self] })
	return p
}

// expect checks the state of the path to a peer, and returns the path.
func (n *simNode) expect(peer *simNode, want State) Path {
	n.w.t.Helper()
	path := n.Paths()[peer.self]
	if path.State != want {
		n.w.t.Fatalf("the path from %s to %s is %q, want %q: %+v", n.local, peer.local, path.State, want, path)
	}
	return path
}

// sends checks how many messages of a kind the node sends while f runs.
func (n *simNode) sends(kind byte, least, most int, f func()) {
	n.w.t.Helper()
	var before, after int
	n.w.do(func() { before = n.sent[kind] })
	f()
	synctest.Wait()
	n.w.do(func() { after = n.sent[kind] })
	if got := after - before; got < least || got > most {
		n.w.t.Errorf("%s sends %d messages of kind %d, want %d to %d", n.local, got, kind, least, most)
	}
}

// homes adds two nodes behind different routers, and waits until their paths rest.
func (w *world) homes() (alice, bob *simNode) {
	alice, bob = w.add("198.51.100.11", home), w.add("198.51.100.12", home)
	time.Sleep(time.Minute)
	return alice, bob
}

// quiet checks that no node sends anything for some time.
func (w *world) quiet(d time.Duration) {
	w.t.Helper()
	w.do(func() { w.messages = 0 })
	time.Sleep(d)
	w.do(func() {
		if w.messages != 0 {
			w.t.Errorf("%d messages in %v without packets", w.messages, d)
		}
	})
}

func (w *world) node(vtep netip.Addr) *simNode {
	for _, n := range w.nodes {
		if n.self == vtep {
			return n
		}
	}
	return nil
}

// outside returns the node's address and port as a destination sees them.
func (n *simNode) outside(to netip.AddrPort) netip.AddrPort {
	if n.symmetric {
		return netip.AddrPortFrom(n.public, 50000+uint16(to.Addr().As4()[3]))
	}
	return netip.AddrPortFrom(n.public, n.local.Port())
}

// carry sends a datagram from n that is meant for peer. It returns its source if it arrives.
func (n *simNode) carry(peer *simNode, to netip.AddrPort, size int) (from netip.AddrPort, ok bool) {
	if to == peer.local && n.public == peer.public {
		return n.local, true
	}
	if n.offline {
		return from, false
	}
	from = n.outside(to)
	n.flows[to], n.w.sentTo[to] = time.Now(), time.Now()
	open := !encap.IsNodeAddr(peer.self) || time.Since(peer.flows[from]) < 30*time.Second
	return from, open && to == peer.outside(from) && n.public != peer.public && !peer.offline && !peer.noUDP && size <= min(n.mtu, peer.mtu)
}

type simSwitch struct{ *simNode }

func (s simSwitch) SendVia(vtep netip.Addr, via dataplane.Via, b []byte) bool {
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	s.w.messages++
	s.sent[b[0]]++
	if b[0] == kindNativePing {
		s.paths[vtep].pingID = b[1:]
	}
	if probe := len(b) > minDatagram/2 && b[0] != kindGossip; probe != via.DontFragment {
		s.w.t.Errorf("a message of %d bytes goes via %+v; only probes must not be fragmented", len(b), via)
	}
	peer, server, size := s.w.node(vtep), s.w.nodes[0], len(b)+dataplane.MessageOverhead
	var from netip.AddrPort
	var ok bool
	switch {
	case !via.To.IsValid():
		ok = !s.offline && !peer.offline && !server.offline
	case via.Relayed:
		if _, ok = s.carry(server, via.To, size); ok {
			_, ok = server.carry(peer, server.paths[vtep].direct, size)
		}
		ok = ok && server.forwards[vtep]
	default:
		from, ok = s.carry(peer, via.To, size)
	}
	ok = ok && (!via.VXLAN || !peer.noVXLAN)
	if via.Native {
		from = netip.AddrPortFrom(from.Addr(), sourcePort)
	}
	if ok {
		time.AfterFunc(oneWay, func() { peer.Message(s.self, from, b) })
	}
	return true
}

func (s simSwitch) SendMessage(vtep netip.Addr, to netip.AddrPort, b []byte) bool {
	return s.SendVia(vtep, dataplane.Via{To: to}, b)
}

func (s simSwitch) Paths() (list []dataplane.PathInfo) {
	s.w.do(func() {
		for vtep := range s.paths {
			list = append(list, dataplane.PathInfo{VTEP: vtep, VXLANProbes: !s.Crosses(vtep) && !s.w.node(vtep).noProbes, MaxNative: 1472 - s.slack, MaxSealed: 1470 - s.slack})
		}
	})
	return list
}

func (s simSwitch) Exchanged(vtep netip.Addr) (packets uint64, session bool) {
	s.w.do(func() { packets, session = s.paths[vtep].packets, !s.noSession })
	return packets, session
}

func (s simSwitch) Forward(_ netip.AddrPort, _ uint32, to netip.Addr) (ok bool) {
	s.w.do(func() {
		ok = s.paths[to].direct.IsValid()
		s.forwards[to] = ok
	})
	return ok
}

func (s simSwitch) SetDirect(vtep netip.Addr, to netip.AddrPort) {
	s.w.do(func() { s.paths[vtep].direct = to })
}

func (s simSwitch) SetDetour(vtep netip.Addr, on bool) {
	s.w.do(func() {
		s.paths[vtep].detour = on
		if on {
			s.paths[vtep].detours++
		}
	})
}

func (s simSwitch) SetVXLANBlocked(vtep netip.Addr, blocked bool) {
	s.w.do(func() { s.paths[vtep].noVXLAN = blocked })
}

func (s simSwitch) SetRelay(vtep netip.Addr, to netip.AddrPort, indexes []uint32) {
	s.w.do(func() { s.paths[vtep].relay, s.paths[vtep].indexes = to, indexes })
}

func (s simSwitch) Rest(vtep netip.Addr) { s.w.do(func() { s.paths[vtep].awake = false }) }

func (s simSwitch) SetPathMTU(vtep netip.Addr, mtu int) { s.w.do(func() { s.paths[vtep].mtu = mtu }) }
func (s simSwitch) UnderlayAddr() netip.AddrPort        { return s.local }
func (s simSwitch) VTEP() netip.Addr                    { return s.self }
func (s simSwitch) WantSession(vtep netip.Addr)         { s.w.do(func() { s.paths[vtep].wanted++ }) }

func (s simSwitch) Indexes(netip.Addr) (list []uint32) {
	s.w.do(func() { list = []uint32{s.index} })
	return list
}

func (s simSwitch) MaxDatagram(netip.AddrPort) (size int) {
	s.w.do(func() { size = s.linkMTU })
	return size
}

func (s simSwitch) SetFallback(vtep netip.Addr, to netip.AddrPort) {
	s.w.do(func() { s.paths[vtep].fallback = to })
}

func (s simSwitch) ReceiveRelayed(_ netip.Addr, b []byte) {
	s.w.do(func() { s.relayed = append(s.relayed, string(b)) })
}

// A simRelay does not notice that it is cut off, as a TCP connection at first.
type simRelay struct{ *simNode }

func (r simRelay) Send(to netip.Addr, kind relay.Kind, b []byte) bool {
	r.w.do(func() {
		r.w.messages++
		if kind == relay.Path {
			r.sent[b[0]]++
		}
		if peer := r.w.node(to); !r.offline && !peer.offline && !r.w.nodes[0].offline {
			time.AfterFunc(2*oneWay, func() { peer.Receive(r.self, kind, b) })
		}
	})
	return true
}

func (r simRelay) Reaches(netip.Addr) (by netip.Addr, rtt time.Duration, ok bool) {
	r.w.do(func() { by, ok = r.w.nodes[0].self, !r.noRelay })
	return by, 2 * oneWay, ok
}

func (simRelay) Accept(conn net.Conn) { conn.Close() }
