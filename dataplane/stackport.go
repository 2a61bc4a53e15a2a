package dataplane

import (
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/internal/ether"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/policy/fault"
)

// StackPortConfig describes a stack port: a network stack of this process on one
// network.
type StackPortConfig struct {
	NetworkID  string
	EndpointID string
	Name       string       // of the endpoint, for Stats
	MAC        encap.MAC    // source on the wire
	Addrs      []netip.Addr // its own
	MTU        int          // bytes; for Stats
	// VIPs makes the port receive packets to the network's VIPs, and lets it send
	// from them. A network can have one such port.
	VIPs bool
	// Balancer, with VIPs, picks the backends of flows that the switch translates
	// itself. nil: all flows to VIPs go to the stack.
	Balancer Balancer
	// Hub makes the port the hub of a star network. It receives all packets that other
	// ports send, to any address, and may send from any address that no other port has.
	// On any other network the hub is the uplink: the default route for the addresses of the
	// subnets that no port has. A network can have one hub. It needs no Addrs.
	Hub bool
	// Multicast lets the stack send and receive multicast and broadcast packets, if the network has them. It joins
	// groups by IGMP. Deliver gets those packets from any goroutine, and must not call [StackPort.Inject] for them.
	Multicast bool
	// Deliver passes one super-packet, after pkt.MetaLen bytes of metadata, to the
	// stack. It must not keep frame. packets is the number of wire packets that it
	// stands for. The switch's workers call Deliver and wait for it, so it must not
	// block; it may call [StackPort.Inject]. Packets from other stacks are delivered by
	// a separate goroutine.
	Deliver func(frame []byte, packets int)
	// Batch receives the workers' packets instead of Deliver. It may be nil.
	Batch BatchReceiver
	// Rewrite is called before Deliver with a worker's packets for the stack. If the
	// stack would only forward a packet with other addresses, Rewrite changes it in
	// place and returns true. The switch then forwards it as if the stack had sent it.
	// nil: the stack gets all packets.
	Rewrite func(frame []byte, packets int) bool
	// Meter is as in [PortConfig]. A port with a meter does not use Rewrite, which would hide the packets from it.
	Meter *flowlog.Meter
	// Sandbox is as in [PortConfig].
	Sandbox fault.Sandbox
	// OnEvict makes the port give way to a later port with one of its addresses: the switch then closes this port, and
	// calls OnEvict, which must not block or call the switch. nil: the later port is refused.
	OnEvict func()
}

// A BatchReceiver is a stack that processes the packets of a worker's turn together.
type BatchReceiver interface {
	// Enqueue is like [StackPortConfig.Deliver], but may keep a copy of the frame. If it
	// returns true, the worker calls Flush at the end of its turn.
	Enqueue(frame []byte, packets int) (flush bool)
	// Flush processes the frames. It must not block; it may call [StackPort.Inject].
	Flush()
}

// A StackPort is the stack's end of a port.
type StackPort struct{ port *Port }

// A stackEnd is the part of a Port that only network stacks have. It takes the place
// of queues.
type stackEnd struct {
	deliver   func(frame []byte, packets int)
	batch     BatchReceiver                        // may be nil
	rewrite   func(frame []byte, packets int) bool // may be nil
	vips      bool
	balancer  Balancer // of flows to the VIPs; may be nil
	hub       bool
	multicast bool
	onEvict   func()      // may be nil
	queue     *stackQueue // packets of other stacks
}

// minInjectors is the minimum number of stack goroutines that can send at the same
// time.
const minInjectors = 2

// An injector forwards packets from stacks, for one goroutine at a time. All packets of
// one call of Inject go through one injector and are sent when it returns, so a flow
// stays in order even if the next call uses another injector.
type injector struct {
	mu sync.Mutex
	forwarder
}

func newInjector(s *Switch, worker int) *injector {
	i := &injector{forwarder: newForwarder(s, worker, s.ring())}
	i.tx.deferICMP = true
	return i
}

// AddStackPort adds a stack's port and starts to forward. The port's network may be
// set later. It is an error if another port of the network has one of the
// addresses, or already has the VIPs or is the hub. Deliver may be called before
// AddStackPort returns.
func (s *Switch) AddStackPort(cfg StackPortConfig) (*StackPort, error) {
	if cfg.Deliver == nil || len(cfg.Addrs) == 0 && !cfg.Hub {
		return nil, fmt.Errorf("data plane: stack port %s: an address and a Deliver function are needed", cfg.Name)
	}
	p := &Port{
		sw: s,
		cfg: PortConfig{
			NetworkID: cfg.NetworkID, EndpointID: cfg.EndpointID, Name: cfg.Name,
			Addrs: cfg.Addrs, MAC: cfg.MAC, MTU: cfg.MTU, Meter: cfg.Meter, Sandbox: cfg.Sandbox,
		},
		stack: &stackEnd{
			deliver: cfg.Deliver, batch: cfg.Batch, rewrite: cfg.Rewrite, vips: cfg.VIPs, balancer: cfg.Balancer, hub: cfg.Hub,
			multicast: cfg.Multicast, onEvict: cfg.OnEvict,
		},
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.makeRoomLocked(p); err != nil {
		return nil, err
	}
	p.stack.queue = newStackQueue(cfg.Deliver)
	s.insertLocked(p)
	s.publishLocked(cfg.NetworkID)
	return &StackPort{port: p}, nil
}

// makeRoomLocked evicts the ports that give way to p, and returns an error if p conflicts with another. s.mu is held.
func (s *Switch) makeRoomLocked(p *Port) error {
	if s.closed {
		return errClosed
	}
	for _, o := range s.ports {
		if o == nil || o.cfg.NetworkID != p.cfg.NetworkID {
			continue
		}
		switch overlaps := slices.ContainsFunc(p.cfg.Addrs, o.has); {
		case overlaps && o.stack != nil && o.stack.onEvict != nil:
			s.removeLocked(o)
			o.stack.onEvict()
			continue
		case overlaps:
			return fmt.Errorf("data plane: port %s: an address of %v is in use by port %s", p.cfg.Name, p.cfg.Addrs, o.cfg.Name)
		}
		if a, b := p.stack, o.stack; a != nil && b != nil && (a.vips && b.vips || a.hub && b.hub) {
			return fmt.Errorf("data plane: port %s: port %s already is the network's hub or has its VIPs", p.cfg.Name, o.cfg.Name)
		}
	}
	return nil
}

// Inject forwards super-packets from the stack, each after its metadata. It may change
// them, but does not keep them. Any goroutine may call it, even while it holds locks
// that Deliver takes: Inject never delivers to its own port. After Close it does
// nothing.
func (p *StackPort) Inject(frames [][]byte) {
	p.inject(func(f *forwarder, e *entry) {
		for _, frame := range frames {
			f.forward(e, frame, ether.Addrs{})
		}
	})
}

// inject calls forward with an injector and the port's entry, unless the port is closed, and sends the packets.
func (p *StackPort) inject(forward func(*forwarder, *entry)) {
	i := p.port.sw.takeInjector()
	i.epoch.enter()
	if e := i.sw.entryOf(p.port); e != nil {
		forward(&i.forwarder, e)
		i.flush()
	}
	i.epoch.leave()
	i.mu.Unlock()
}

// takeInjector returns a free injector, locked. If none is free it waits for the
// first.
func (s *Switch) takeInjector() *injector {
	for _, i := range s.injectors {
		if i.mu.TryLock() {
			return i
		}
	}
	i := s.injectors[0]
	i.mu.Lock()
	return i
}

// deliverToStack passes a super-packet to the port's stack.
func (w *portWriter) deliverToStack(frame []byte, packets int) {
	switch batch := w.stack.batch; {
	case batch == nil || w.shard >= len(w.sw.workers):
		w.stack.deliver(frame, packets)
	case batch.Enqueue(frame, packets):
		worker := w.sw.workers[w.shard]
		worker.batches = append(worker.batches, batch)
	}
}

// forwardRewritten forwards a packet that the port's stack would only pass on with
// other addresses, together with the worker's other packets. It returns false for
// packets that the stack must get. frame must not change until the worker's tunWriter
// is flushed.
func (w *portWriter) forwardRewritten(frame []byte, packets, size int) bool {
	if w.forwarder == nil || w.stack.rewrite == nil || w.cfg.Meter != nil {
		return false
	}
	e := w.sw.entryOf(w.Port)
	if e == nil || !w.stack.rewrite(frame, packets) {
		return false
	}
	w.count(nil, packets, size)
	w.forwarder.forward(e, frame, ether.Addrs{})
	return true
}

// Port returns the switch's end, for [StackPort.Carried].
func (p *StackPort) Port() *Port { return p.port }

// Close stops forwarding. It returns once no worker is in Deliver or Batch, so they
// must not call it.
func (p *StackPort) Close() error { return p.port.Close() }

// mayBorrow reports whether the port may send from src, which is not its own address.
// The VIPs' port may send from VIPs, a hub from any address that no port has.
func (p *Port) mayBorrow(n *network, src netip.Addr) bool {
	if p.stack == nil {
		return false
	}
	r, known := n.fib.Get(src)
	return p.stack.vips && (r.vip && r.port == p || !known && n.keepsVIP(src)) ||
		p.stack.hub && (r.port == nil || r.port == p) && !r.group && !isGroup(src)
}

// joinPieces copies the pieces of a super-packet into buf, one after the other.
func joinPieces(buf []byte, pieces []unix.Iovec) []byte {
	buf = buf[:0]
	for i := range pieces {
		buf = append(buf, unsafeBytes(&pieces[i])...)
	}
	return buf
}
