package netstack

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/udp"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/flow/flowfile"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/udp/udpflow"
	"github.com/ovnd/ovnd/internal/wakeup"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// BalancerConfig describes a [Balancer]. Addr, MTU and Send are required.
type BalancerConfig struct {
	Name string       // of the network, for logs
	Addr netip.Prefix // of the lb-<network> endpoint, from which backends are dialed
	MTU  int          // of the network, in bytes
	// Send sends frames, each consisting of virtio metadata and one IP super-packet. It
	// must not keep them. It is called from many goroutines.
	Send func(frames [][]byte)
	// Poll is as in [EgressConfig].
	Poll  func(fd int, read func() (bytes int, more bool)) (stop func(), err error)
	Log   *slog.Logger    // nil: the default one
	Drops *drops.Counters // counts dropped packets; may be nil
	// Local connects to backends on this node without packets. It may be nil.
	Local LocalSockets
	// FlowFile keeps UDP flows for the next process. It may be nil.
	FlowFile *flowfile.File
	// GoneGrace is the time after which connections to a removed endpoint are reset; 0: 5 s.
	GoneGrace time.Duration

	// Only tests set the following limits.

	maxConnections int // open TCP connections; 0: 32,768
	maxHandshakes  int // TCP connections that are not established yet; 0: 8,192
	maxFlows       int // UDP flows; 0: 16,384
	// dialTimeout is the time for a backend to answer; 0: 1.5 s. Other backends are dialed meanwhile. When none is
	// left, the silent ones get eight times as long.
	dialTimeout      time.Duration
	handshakeTimeout time.Duration // for a client to complete its handshake; 0: 10 s
	keepAlive        time.Duration // idle time after which both ends of a connection are probed; 0: 1 min
}

func (c *BalancerConfig) setDefaults() {
	c.Log = cmp.Or(c.Log, slog.Default())
	c.maxConnections = cmp.Or(c.maxConnections, 32<<10)
	c.maxHandshakes = cmp.Or(c.maxHandshakes, 8<<10)
	c.dialTimeout = cmp.Or(c.dialTimeout, 1500*time.Millisecond)
	c.handshakeTimeout = cmp.Or(c.handshakeTimeout, 10*time.Second)
	c.keepAlive = cmp.Or(c.keepAlive, time.Minute)
	c.GoneGrace = cmp.Or(c.GoneGrace, 5*time.Second)
}

// A Balancer answers for the VIPs of one network on this node, and for the node's own
// lb-<network> address. It terminates clients' TCP connections to a VIP, dials a
// backend from its own address, and copies between the two. UDP it translates. All
// methods are safe for concurrent use.
type Balancer struct {
	cfg      BalancerConfig
	log      *slog.Logger
	link     *stacklink.Link
	stack    *stack.Stack
	dialer   stackDialer // to backends
	local    localDialer // to backends on this node
	backends *backendTable
	snap     atomic.Pointer[directory.Snapshot]

	loop       *eventLoop
	conns      *connTable[*backendConn]
	udp        udpNAT
	dialed     dialedFlows
	saved      savedFlows
	vips       vipTable
	background backgroundDials
	clients    clientTable
	pins       *udpflow.Table[pinKey, *pin]

	updating sync.Mutex // one Update at a time

	done chan struct{} // closed when Run ends
	// work counts the goroutines, plus one until Run ends so that others can be added.
	work sync.WaitGroup
	pool *pool

	counters balancerCounters
}

type balancerCounters struct {
	connections, noBackend, abandoned, overCap atomic.Uint64
	flows, flowsNoBackend, flowsOverCap        atomic.Uint64
	direct                                     directCounters
}

// BalancerStats are the counters of a balancer since its start.
type BalancerStats struct {
	Connections uint64 // TCP connections that reached a backend, total
	Active      int    // open TCP connections, and UDP flows to published ports
	Handshakes  int    // connections not established yet
	NoBackend   uint64 // connections that no backend accepted
	Abandoned   uint64 // clients that did not complete their handshake
	OverCap     uint64 // SYNs dropped because of a limit

	Flows          uint64 // UDP flows, total
	ActiveFlows    int
	FlowsNoBackend uint64 // datagrams to a service without a backend
	FlowsOverCap   uint64 // datagrams dropped because of a limit

	// The data plane handles this part of Connections and Flows. It does not count as
	// Active or ActiveFlows.
	DirectConnections, DirectFlows uint64
	DirectActive                   int // open connections and flows of the data plane

	Link     stacklink.LinkStats
	Services []ServiceStats // sorted by name
}

// NewBalancer returns a balancer without VIPs; Update adds them. Its goroutines end
// with Run.
func NewBalancer(cfg BalancerConfig) (*Balancer, error) {
	cfg.setDefaults()
	if !cfg.Addr.IsValid() {
		return nil, errors.New("BalancerConfig.Addr: the balancer needs the address of its lb- endpoint")
	}
	if cfg.MTU < encap.MinMTU4 || cfg.MTU > encap.MaxMTU {
		return nil, fmt.Errorf("BalancerConfig.MTU: %d is not from %d to %d", cfg.MTU, encap.MinMTU4, encap.MaxMTU)
	}
	b := &Balancer{
		cfg:      cfg,
		log:      cfg.Log.With("network", cfg.Name),
		backends: newBackendTable(),
		done:     make(chan struct{}),
	}
	b.work.Add(1)
	b.pool = newPool(&b.work)
	b.snap.Store(&directory.Snapshot{})
	b.conns = newConnTable[*backendConn](cfg.maxHandshakes, cfg.maxConnections)
	b.local.open = cfg.Local
	b.saved.load(cfg.FlowFile, cfg.Name)
	b.udp.init(&b.cfg)
	b.pins = udpflow.NewTable[pinKey, *pin](udpflow.Config[pinKey]{Limit: cfg.maxConnections, UnansweredTimeout: pinTimeout})
	b.vips.init()
	var err error
	if b.loop, err = startLoop(cfg.MTU, b.send, cfg.Poll, nil); err != nil {
		return nil, err
	}
	b.stack, b.link = b.loop.stack, b.loop.out.link
	b.link.ControlCongestion()
	stacklink.ExpectGonePeers(b.link, b.isGone)
	b.dialer = stackDialer{stack: b.stack, link: b.link, timeout: cfg.dialTimeout, keepAlive: cfg.keepAlive, done: b.done}
	if err := stacklink.AddAddr(b.stack, cfg.Addr.Addr(), true); err != nil {
		b.loop.stop()
		return nil, err
	}
	_ = b.stack.SetPortRange(stacklink.FirstPort, 65535) // fails only for an empty range
	b.stack.SetTransportProtocolHandler(tcp.ProtocolNumber, b.handleTCP)
	b.stack.SetTransportProtocolHandler(udp.ProtocolNumber, b.handleUDP)
	return b, nil
}

// Deliver passes one super-packet, after its virtio metadata, to the balancer. It does
// not keep frame. packets is the number of wire packets that the super-packet stands
// for.
func (b *Balancer) Deliver(frame []byte, packets int) {
	if b.Enqueue(frame, packets) {
		b.Flush()
	}
}

// Enqueue is like [Egress.Enqueue].
func (b *Balancer) Enqueue(frame []byte, packets int) (flush bool) {
	if len(frame) > pkt.MetaLen {
		packet := frame[pkt.MetaLen:]
		if b.translateUDP(frame, packets) || b.vips.ignores(packet) {
			return false
		}
		b.refusedUDP(packet)
	}
	return b.loop.enqueue(frame, packets)
}

// Flush is like [Egress.Flush].
func (b *Balancer) Flush() { b.loop.endBatch() }

// Update applies the VIPs and backends of snap; it ignores a snapshot older than the
// latest. UDP flows of a removed backend end at once. TCP connections are reset some
// seconds after their endpoint was removed or, if only its node is silent, after they have sent.
func (b *Balancer) Update(snap *directory.Snapshot) {
	b.updating.Lock()
	defer b.updating.Unlock()
	if wakeup.Closed(b.done) {
		return
	}
	if snap.Version < b.snap.Load().Version {
		return
	}
	b.snap.Store(snap)
	b.backends.update(snap)
	b.updateVIPs(snap)
	b.endFlowsOfGone()
	b.resumeProxied()
}

// Run enforces timeouts until ctx ends. Then it resets all connections and ends every
// goroutine of the balancer. Call it once.
func (b *Balancer) Run(ctx context.Context) error {
	defer watchStack(b.cfg.Drops, b.loop)()
	for now := range wakeup.AlignedTicks(ctx.Done(), time.Second) {
		b.expireHandshakes(now)
		b.resetGone(now)
		b.resetUnreachableClients(now)
		b.saved.expire(now)
		b.pins.Expire(now)
		b.background.reap(now)
		b.removeVIPs()
		b.local.count()
		b.loop.waits.tick()
	}
	b.shutdown()
	return nil
}

func (b *Balancer) shutdown() {
	b.updating.Lock() // after this no VIP is added
	close(b.done)
	b.updating.Unlock()
	b.conns.close()
	b.local.close()
	b.udp.Close()
	b.dialed.closeFunc(func(*backend) bool { return true })
	b.loop.interrupt()
	b.pool.close()
	b.work.Done()
	b.work.Wait()
	b.loop.stop()
}

// Connections returns the balancer's TCP connections, as if clients had opened all.
func (b *Balancer) Connections() []firewall.Flow {
	return stacklink.Connections(b.stack, func(uint16) bool { return true })
}

// Stats returns the balancer's counters.
func (b *Balancer) Stats() BalancerStats {
	c := &b.counters
	active, handshakes := b.conns.count()
	return BalancerStats{
		Connections: c.connections.Load(), Active: active + b.dialed.len(), Handshakes: handshakes,
		NoBackend: c.noBackend.Load(), Abandoned: c.abandoned.Load(), OverCap: c.overCap.Load(),
		Flows: c.flows.Load(), ActiveFlows: b.udp.Len(),
		FlowsNoBackend: c.flowsNoBackend.Load(), FlowsOverCap: c.flowsOverCap.Load(),
		DirectConnections: c.direct.connections.Load(), DirectFlows: c.direct.flows.Load(),
		DirectActive: int(c.direct.active.Load()),
		Link:         b.link.Stats(), Services: b.backends.stats(),
	}
}
