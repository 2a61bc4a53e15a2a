package relay

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/tcp/serving"
	"github.com/ovnd/ovnd/internal/udp/sendq"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// Kind is the type of traffic in a packet between two nodes.
type Kind uint8

// Kinds of packets.
const (
	Sealed Kind = 1 // a datagram for the data port: a handshake message or a sealed packet
	Gossip Kind = 2 // an IPv6 packet between nodes, for gossip
	Path   Kind = 3 // a message about direct paths
)

func (k Kind) valid() bool { return k >= Sealed && k <= Path }

// Config describes this node. Addr, Credentials and Receive are required.
type Config struct {
	Addr        netip.Addr                         // this node's address in gossip
	Credentials func() (crypto.Credentials, error) // the node's swarm certificate, its CA roots and cluster ID; asked for each handshake
	Removed     func(nodeID string) bool           // nodes that were removed from the swarm: refused, and disconnected by Forget
	// Receive is called for packets for this node. It must not keep b; several goroutines may call it. It must not block: the
	// connection's other packets wait meanwhile. Only the relay vouches for the sender's address, so the receiver has to
	// authenticate each packet.
	Receive func(from netip.Addr, kind Kind, b []byte)
	Serve   bool // forward packets of other nodes
	// Changed is called when a connection of this node to a relay begins, fails or ends; see
	// [Relay.Links]. It must not block nor call the Relay. It may be nil.
	Changed func()
	Log     *slog.Logger
}

// A Relay is this node's part in relaying: the connections that it opened and those that it
// accepted.
type Relay struct {
	cfg        Config
	log        *slog.Logger
	start      time.Time
	instance   uint64 // see helloMessage
	stats      counters
	budget     *sendq.Budget // of the queues of all connections
	handshakes serving.Gate
	active     atomic.Int64 // last packet sent or received, except gossip
	overloaded atomic.Int64 // last packet that a queue dropped
	clients    clients
	wake       chan struct{} // for maintain
	tasks      sync.WaitGroup

	// ctx is that of Run, and nil before. Run sets it once, with mu, before it starts goroutines.
	ctx context.Context

	mu         sync.Mutex
	ended      bool
	listed     []netip.AddrPort // by SetRelays
	managers   Managers
	relays     []netip.AddrPort         // the entry, and then listed
	ports      map[netip.Addr]uint16    // of relays
	refusing   map[netip.AddrPort]int64 // when a relay said that it forwards nothing
	links      map[netip.AddrPort]*link
	order      []*link // open ones to relays of the list, best first
	useRelays  int64   // when relays were needed last; 0: never
	missing    map[missingKey]int64
	waiting    []waitingPacket
	waitingLen int
	waitingFor map[netip.Addr]int
}

// New returns a relay that does nothing before Run.
func New(cfg Config) *Relay {
	cfg.Addr = cfg.Addr.Unmap()
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	return &Relay{
		cfg: cfg, log: cfg.Log, start: time.Now().Add(-time.Hour), wake: make(chan struct{}, 1),
		instance: rand.Uint64() | 1, budget: sendq.NewBudget(queueBudget), refusing: make(map[netip.AddrPort]int64),
		clients: clients{nodes: make(map[string][]*conn), addrs: make(map[netip.Addr]*conn)},
		links:   make(map[netip.AddrPort]*link), missing: make(map[missingKey]int64), waitingFor: make(map[netip.Addr]int),
	}
}

// now returns the monotonic time in ns. It is never 0.
func (r *Relay) now() int64 { return int64(time.Since(r.start)) }

func (r *Relay) removed(nodeID string) bool { return r.cfg.Removed != nil && r.cfg.Removed(nodeID) }

// Run keeps the connections until ctx ends, then closes them and waits for all goroutines.
// It can run once.
func (r *Relay) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r.mu.Lock()
	if r.ctx != nil {
		r.mu.Unlock()
		return errors.New("relay: Run was called twice")
	}
	r.ctx = ctx
	r.mu.Unlock()
	r.maintain(ctx)
	r.mu.Lock()
	r.ended = true
	r.stats.closed.Add(uint64(len(r.waiting)))
	r.waiting = nil
	r.mu.Unlock()
	r.tasks.Wait()
	return nil
}

// spawn starts a goroutine of Run's. It reports false if Run does not run.
func (r *Relay) spawn(f func()) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.spawnLocked(f)
}

func (r *Relay) spawnLocked(f func()) bool {
	if r.ctx == nil || r.ended {
		return false
	}
	r.tasks.Go(f)
	return true
}

// changed has maintain look at relays and waiting packets again.
func (r *Relay) changed() { wakeup.Signal(r.wake) }

// isUpkeep reports whether a packet is gossip, a handshake message or a keepalive. Idle nodes
// exchange these too, for example with each new node.
func isUpkeep(kind Kind, b []byte) bool {
	kind &^= attempts
	message, ok := crypto.ParseType(b)
	if kind == Sealed && ok {
		return message != crypto.Transport || len(b) == crypto.Overhead
	}
	return kind == Gossip
}

// touch notes that packets flow, unless b is upkeep. All connections to relays are checked then,
// so that the next one is known to work when one fails.
func (r *Relay) touch(kind Kind, b []byte, now int64) {
	age := now - r.active.Load()
	if isUpkeep(kind, b) || age < int64(activePing)/4 {
		return
	}
	r.active.Store(now)
	if age <= int64(activeTime) {
		return
	}
	r.changed()
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, l := range r.order {
		l.conn.kick()
	}
}

// maintain opens and closes connections to relays, and sends or drops waiting packets.
func (r *Relay) maintain(ctx context.Context) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-r.wake:
		case <-timer.C:
		}
		timer.Reset(r.round())
	}
}

// round does maintain's work once, and returns the time until the next round.
func (r *Relay) round() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.now()
	r.planLocked(now)
	r.rankLocked()
	r.checkLinksLocked(now)
	r.sendWaitingLocked(now)
	maps.DeleteFunc(r.missing, func(_ missingKey, at int64) bool { return now-at > int64(missingTime) })
	maps.DeleteFunc(r.refusing, func(_ netip.AddrPort, at int64) bool { return now-at > int64(refusingTime) })
	switch {
	case len(r.waiting) > 0:
		return 50 * time.Millisecond
	case now-r.active.Load() < int64(activeTime):
		return activePing
	default:
		return idlePing
	}
}

// SetRelays sets the nodes that can relay, best first, by the TCP address of their gossip
// port. This node itself may be among them.
func (r *Relay) SetRelays(list []netip.AddrPort) {
	list = slices.Clone(list)
	for i, a := range list {
		list[i] = netip.AddrPortFrom(a.Addr().Unmap(), a.Port())
	}
	list = slices.DeleteFunc(list, func(a netip.AddrPort) bool { return a.Addr() == r.cfg.Addr })
	r.mu.Lock()
	defer r.mu.Unlock()
	if slices.Equal(list, r.listed) {
		return
	}
	r.listed, r.ports = list, make(map[netip.Addr]uint16)
	for _, a := range list {
		r.ports[a.Addr()] = a.Port()
	}
	r.replanLocked()
}

// replanLocked applies a change of the relays or managers.
func (r *Relay) replanLocked() {
	r.relays = r.listed
	if r.managers.Entry != "" {
		r.relays = append([]netip.AddrPort{entry}, r.listed...)
	}
	for _, l := range r.links {
		wakeup.Signal(l.retry)
	}
	r.changed()
}

// NetworkChanged checks all connections of this node at once, and repeats failed attempts without
// delay. Call it when the machine's addresses or routes have changed, or it has slept.
func (r *Relay) NetworkChanged() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, l := range r.links {
		wakeup.Signal(l.retry)
		if l.conn != nil {
			l.conn.check()
		}
	}
}

// Forget closes connections with removed nodes.
func (r *Relay) Forget(nodeIDs ...string) {
	for _, id := range nodeIDs {
		for _, c := range r.clients.of(id) {
			c.close()
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, l := range r.links {
		if l.conn != nil && slices.Contains(nodeIDs, l.conn.node) {
			l.conn.close()
		}
	}
}

// Reaches returns the relay by which packets to a node go now, and the round-trip time to
// it. The relay is the node itself if they go there directly. ok is false if there is no
// connection for them.
func (r *Relay) Reaches(to netip.Addr) (by netip.Addr, rtt time.Duration, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	to = to.Unmap()
	c, _ := r.lookupLocked(to, r.now())
	if c == nil {
		return netip.Addr{}, 0, false
	}
	return c.source(), time.Duration(c.rtt.Load()), true
}

// isClient reports whether this node always needs relays, to be reached.
func (r *Relay) isClient() bool { return encap.IsNodeAddr(r.cfg.Addr) }
