package nattraversal

import (
	"cmp"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/nattraversal/relay"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// maxEvents limits the messages that wait for Run.
const maxEvents = 1024

// A Relay carries packets while there is no direct path; see package relay.
type Relay interface {
	Send(to netip.Addr, kind relay.Kind, b []byte) bool
	Accept(conn net.Conn)
	Reaches(to netip.Addr) (by netip.Addr, rtt time.Duration, ok bool)
}

// Config configures a [Traversal]. Self, Data and Gossip are required.
type Config struct {
	Self netip.Addr // this node's address in gossip
	// Data is the address and port of its data socket. If the address is a wildcard, see
	// [Traversal.SetLocalAddrs]. If the port is 0, [Traversal.Connect] asks the switch.
	Data netip.AddrPort
	// PeerPort is the swarm's data port, on which nodes with real addresses listen. 0: that of Data.
	PeerPort uint16
	Gossip   func(from netip.Addr, packet []byte)
	// NoRelay refuses to forward datagrams of other nodes.
	NoRelay bool
	Log     *slog.Logger
}

// A Traversal finds a path to each ovnd node for which there are packets, and keeps it while they
// flow. It is safe for concurrent use.
type Traversal struct {
	cfg    Config
	vtep   netip.Addr // of this node
	sw     Switch
	relay  Relay
	relays relayWatch
	peers  atomic.Pointer[map[netip.Addr]*peer] // by VTEP; Run replaces it
	events chan event
	signal chan struct{} // there are requests

	// Only Run uses these.
	list  []*peer      // the values of peers
	sites []netip.Addr // of this node, see siteOf

	mu        sync.Mutex
	requests  requests
	mapped    netip.AddrPort  // by the router, for the data port
	reflexive []reflexiveAddr // newest first
	local     []netip.Addr
	hints     map[netip.Addr][]netip.Addr // replaced, never modified
}

// requests are the work that other goroutines leave to Run. Unlike events they are never lost.
type requests struct {
	wake       map[netip.Addr]bool
	peers      bool // the switch's paths or the hints have changed
	network    bool // see NetworkChanged
	candidates bool // this node's have changed
}

// An event is a message of another node, or its new address if b is nil.
type event struct {
	vtep     netip.Addr
	from     netip.AddrPort
	b        []byte
	unsealed bool
}

// New returns a traversal that waits for [Traversal.Connect] and [Traversal.Run].
func New(cfg Config) *Traversal {
	cfg.PeerPort = cmp.Or(cfg.PeerPort, cfg.Data.Port())
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	t := &Traversal{
		cfg: cfg, events: make(chan event, maxEvents), signal: make(chan struct{}, 1),
	}
	t.relays.timer = time.NewTimer(relaySilence)
	t.relays.timer.Stop()
	t.peers.Store(new(map[netip.Addr]*peer))
	return t
}

// Connect sets the parts that carry the packets. Call it before they run.
func (t *Traversal) Connect(sw Switch, r Relay) {
	t.sw, t.relay, t.vtep = sw, r, sw.VTEP()
	if t.cfg.Data.Port() == 0 {
		t.cfg.Data = sw.UnderlayAddr()
	}
}

func (t *Traversal) peerTable() map[netip.Addr]*peer { return *t.peers.Load() }

// request changes the traversal's settings or requests under its lock, and signals Run.
func (t *Traversal) request(change func(*requests)) {
	t.mu.Lock()
	change(&t.requests)
	t.mu.Unlock()
	wakeup.Signal(t.signal)
}

// SetLocalAddrs sets the machine's addresses of both families, the best first. They are candidates
// if the data socket is bound to a wildcard.
func (t *Traversal) SetLocalAddrs(addrs []netip.Addr) {
	t.request(func(r *requests) {
		r.candidates = r.candidates || !slices.Equal(t.local, addrs)
		t.local = slices.Clone(addrs)
	})
}

// SetHints sets, by VTEP, the IP addresses at which TCP has reached nodes. With the swarm's data
// port they are candidates of these nodes. The paths to up to three of the nodes, usually the
// managers, are checked once without packets, and again after each change of the network.
func (t *Traversal) SetHints(hints map[netip.Addr][]netip.Addr) {
	own := make(map[netip.Addr][]netip.Addr, len(hints))
	for vtep, addrs := range hints {
		own[vtep] = slices.Clone(addrs)
	}
	t.request(func(r *requests) {
		r.peers = r.peers || !maps.EqualFunc(t.hints, own, slices.Equal)
		t.hints = own
	})
}

// SetMapped sets the address and port that the router maps to the data port; see package portmap.
func (t *Traversal) SetMapped(external netip.AddrPort) {
	t.request(func(r *requests) {
		r.candidates = r.candidates || t.mapped != external
		t.mapped = external
	})
}

// NetworkChanged reports that links or routes have changed, or that the machine has slept. The
// traversal forgets its reflexive addresses and checks the paths in use at once. It never blocks.
func (t *Traversal) NetworkChanged() {
	t.request(func(r *requests) {
		r.network = true
		t.reflexive = nil
	})
}

// PathsChanged implements [dataplane.PathWatcher].
func (t *Traversal) PathsChanged() { t.request(func(r *requests) { r.peers = true }) }

// Wake implements [dataplane.PathWatcher].
func (t *Traversal) Wake(vtep netip.Addr) {
	t.request(func(r *requests) {
		if r.wake == nil {
			r.wake = make(map[netip.Addr]bool)
		}
		r.wake[vtep] = true
	})
}

// Crosses reports whether NAT lies between this node and the one with an address in gossip.
func (t *Traversal) Crosses(addr netip.Addr) bool {
	if addr == t.cfg.Self || !addr.IsValid() {
		return false
	}
	return encap.IsNodeAddr(addr) || encap.IsNodeAddr(t.cfg.Self)
}

// Relay sends a sealed datagram via a relay.
func (t *Traversal) Relay(vtep netip.Addr, datagram []byte) bool {
	return t.relay.Send(vtep, relay.Sealed, datagram)
}

// AcceptTLS takes a connection of another node to the gossip port.
func (t *Traversal) AcceptTLS(conn net.Conn) { t.relay.Accept(conn) }

// Heard implements [dataplane.Traversal].
func (t *Traversal) Heard(vtep netip.Addr, from netip.AddrPort) {
	t.queue(event{vtep: vtep, from: from})
}

// Message implements [dataplane.Traversal].
func (t *Traversal) Message(vtep netip.Addr, from netip.AddrPort, b []byte) {
	if len(b) == 0 {
		return
	}
	if b[0] == kindPing || b[0] == kindNativePing || b[0] == kindVXLANPing {
		b = b[:min(len(b), 1+idLen)] // without the padding
	}
	t.queue(event{vtep: vtep, from: from, b: slices.Clone(b)})
}

// queue leaves an event to Run. A lost one is repeated by its sender.
func (t *Traversal) queue(e event) {
	select {
	case t.events <- e:
	default:
	}
}
