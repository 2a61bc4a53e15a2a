package dataplane

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/internal/clientnat"
	"github.com/ovnd/ovnd/dataplane/internal/ether"
	"github.com/ovnd/ovnd/dataplane/lan"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/dataplane/tun"
	"github.com/ovnd/ovnd/dataplane/vip"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/policy/fault"
)

// PortConfig describes a port: one sandbox's device on one network.
type PortConfig struct {
	NetworkID  string
	EndpointID string
	Name       string       // of the endpoint, for Stats
	Addrs      []netip.Addr // the source addresses that it was given
	MAC        encap.MAC    // on the wire, and of an Ethernet device
	Queues     []*os.File   // of the device, as packages tun and veth make them
	MTU        int          // bytes; of the device, for Stats
	// Alias is another, optional address of the sandbox. Servers that listen on it, on
	// ports below 32768, can also be reached at Addrs[0].
	Alias netip.Addr
	// PID returns a process in the sandbox's network namespace. With it, UDP goes to Alias only if a
	// socket is bound there. It may be nil.
	PID func() int
	// Meter counts the port's flows for the node's flow log. It may be nil. The port closes it.
	Meter *flowlog.Meter
	// Sandbox tells faults what lies behind the port. It may be nil.
	Sandbox fault.Sandbox
	// Host has the sandbox's privileges on bridges. It may be nil, and is for the node too.
	Host *lan.Host
	// Exit makes the gateway of the port's network lead to the outside, if it has a NAT port: see [Switch.AddNATPort].
	Exit lan.Exit[*Port]
	// DerivedAddrs are further addresses of an Ethernet device on a bridge, such as the link-local one. Stats omits them.
	DerivedAddrs []netip.Addr
}

// A Port is a device that the switch reads and writes, the switch's end of a
// stack port, or a NAT port.
type Port struct {
	sw      *Switch
	cfg     PortConfig
	slot    int
	added   time.Time
	queues  []*tun.Queue
	stack   *stackEnd             // nil for a device
	flows   *vip.Table            // NAT of flows to VIPs; nil without a device
	alias   *vip.Alias            // nil without PortConfig.Alias
	guard   atomic.Pointer[guard] // nil: it has no rules
	writers []portWriter          // by shard
	traffic []traffic             // by shard
	drops   [numDrops]atomic.Uint64
	account *account
	groups  lan.Groups

	masquerade *masquerade // nil unless it is a NAT port: masquerade.go
	clients    *clientNAT  // nil unless its sandbox has published ports: clients.go

	ethernet  bool                      // the device has frames: ethernet.go
	deviceMAC atomic.Pointer[encap.MAC] // of such a device

	closeOnce sync.Once
	closeErr  error
}

// A portWriter writes to a port for one goroutine.
type portWriter struct {
	*Port
	queue     *tun.Queue  // nil without a device
	shard     int         // index of its counters
	tunWriter *tunWriter  // nil for goroutines that do not receive datagrams of other nodes
	forwarder *forwarder  // likewise
	scratch   []byte      // for super-packets in pieces
	history   readHistory // of a worker

	// For an Ethernet device.
	lastSender sender
	header     ether.Header  // memory of writeWhole
	framed     [2]unix.Iovec // likewise

	toobig, unreachable icmpLimit
	oversizeID          uint16 // of the port's last datagram with DF that was too big for its path
}

var errClosed = errors.New("data plane: the switch is closed")

// AddPort adds a port and starts to forward. It takes ownership of cfg.Queues even
// if it fails. The port's network may be set later. It is an error if another port
// of the network has one of the addresses.
func (s *Switch) AddPort(cfg PortConfig) (_ *Port, err error) {
	p := &Port{sw: s, cfg: cfg}
	p.cfg.Queues = nil
	defer func() {
		if err != nil {
			_ = p.closeQueues()
		}
	}()
	for i, f := range cfg.Queues {
		q, err := tun.Adopt(f)
		if err != nil {
			for _, rest := range cfg.Queues[i:] {
				_ = rest.Close()
			}
			return nil, fmt.Errorf("data plane: port %s: %w", cfg.Name, err)
		}
		p.queues = append(p.queues, q)
	}
	if len(p.queues) == 0 || len(cfg.Addrs) == 0 {
		return nil, fmt.Errorf("data plane: port %s: a queue and an address are needed", cfg.Name)
	}
	p.ethernet = p.queues[0].Ethernet()
	p.deviceMAC.Store(new(cmp.Or(p.queues[0].MAC(), cfg.MAC)))
	if cfg.Alias.IsValid() {
		if cfg.Alias.Is4() != cfg.Addrs[0].Is4() {
			return nil, fmt.Errorf("data plane: port %s: alias %v and address %v are of different families", cfg.Name, cfg.Alias, cfg.Addrs[0])
		}
		p.alias = vip.NewAlias(cfg.Addrs[0], cfg.Alias)
		p.alias.FollowSockets(cfg.PID)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.makeRoomLocked(p); err != nil {
		return nil, err
	}
	s.insertLocked(p)
	s.publishLocked(cfg.NetworkID)
	for i, q := range p.queues {
		if err := s.reader(p, i).watch(p.slot, i, q); err != nil {
			s.removeLocked(p)
			return nil, fmt.Errorf("data plane: port %s: %w", cfg.Name, err)
		}
	}
	return p, nil
}

// insertLocked gives p a slot and its writers. s.mu is held.
func (s *Switch) insertLocked(p *Port) {
	p.slot = slices.Index(s.ports, nil)
	if p.slot < 0 {
		p.slot = len(s.ports)
		s.ports = append(s.ports, nil)
	}
	s.ports[p.slot], p.added = p, time.Now()
	p.account = s.accountLocked(p.cfg.NetworkID)
	p.traffic = make([]traffic, len(s.epochs))
	if len(p.queues) > 0 {
		p.flows = s.vips.tables.Restore(p, p.cfg.EndpointID)
	}
	for w := range s.epochs {
		writer := portWriter{Port: p, shard: w}
		if f := s.receiver(w); f != nil {
			writer.tunWriter, writer.forwarder = f.tunWriter, f
		}
		if len(p.queues) > 0 {
			writer.queue = p.queues[s.queueOf(p, w)]
		} else {
			writer.scratch = s.scratch(w)
		}
		p.writers = append(p.writers, writer)
	}
	s.guardNewPortLocked(p)
	s.shareClientNATLocked(p)
}

// receiver returns the forwarder of the goroutine with a shard, if it receives datagrams of other
// nodes.
func (s *Switch) receiver(shard int) *forwarder {
	switch {
	case shard < len(s.workers):
		return &s.workers[shard].forwarder
	case shard == s.relays.shard:
		return &s.relays.forwarder
	}
	return nil
}

// reader returns the worker that reads queue i of p. Ports with one queue are
// spread over the workers. s.mu is held.
func (s *Switch) reader(p *Port, i int) *worker {
	return s.workers[(p.slot+i)%len(s.workers)]
}

// queueOf returns the number of the queue that a worker writes to. This should be one
// that the worker reads, since the kernel sends a flow's answers to the queue to which
// the flow was written (tun_flow_update in drivers/net/tun.c).
func (s *Switch) queueOf(p *Port, worker int) int {
	n := len(s.workers)
	return ((worker-p.slot)%n + n) % n % len(p.queues)
}

// removeLocked removes p from the table and waits until no worker uses it. s.mu is held.
func (s *Switch) removeLocked(p *Port) {
	for i, q := range p.queues {
		s.reader(p, i).unwatch(q)
	}
	s.ports[p.slot] = nil
	s.publishLocked(p.cfg.NetworkID)
	s.waitForReaders()
	p.closeFlows()
	p.account.learnedMACs.Forget(p)
	p.dropHeld(p.guard.Load())
	s.delayed.dropFrom(p)
	if !p.isInfrastructure() {
		s.lastRemoved = time.Now()
	}
	s.closeAccountLocked(p.cfg.NetworkID)
	if p.stack != nil {
		p.stack.queue.close()
	}
}

// Close stops forwarding and closes the switch's descriptors of the device.
func (p *Port) Close() error {
	p.closeOnce.Do(func() {
		p.sw.delayed.flushFrom(p)
		if p.sw.remove(p) {
			p.closeErr = p.closeQueues() // without the mutex: the kernel takes tens of milliseconds to remove a device
		}
	})
	return p.closeErr
}

// remove returns false if the switch has already closed the port, in its own Close or by an eviction.
func (s *Switch) remove(p *Port) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed || s.ports[p.slot] != p {
		return false
	}
	s.removeLocked(p)
	return true
}

// closeFlows ends the port's flows. No worker uses the port any more.
func (p *Port) closeFlows() {
	p.cfg.Meter.Close()
	if p.flows != nil {
		p.flows.Close()
	}
	if p.servesClients() {
		p.clients.Close()
	}
}

func (p *Port) closeQueues() error {
	errs := make([]error, 0, len(p.queues))
	for _, q := range p.queues {
		errs = append(errs, q.Close())
	}
	p.queues = nil
	return errors.Join(errs...)
}

// has reports whether a is an address of the port.
func (p *Port) has(a netip.Addr) bool {
	return slices.Contains(p.cfg.Addrs, a) || slices.Contains(p.cfg.DerivedAddrs, a)
}

// WriteSuper implements [pkt.Writer].
func (w *portWriter) WriteSuper(pieces []unix.Iovec, packets, size int) {
	if !w.admits(packets, pieces...) {
		return
	}
	if w.stack != nil {
		if len(pieces) > 1 || !w.forwardRewritten(unsafeBytes(&pieces[0]), packets, size) {
			w.write(joinPieces(w.scratch, pieces), packets, size)
		}
		return
	}
	w.tunWriter.add(tunWrite{to: w, packets: packets, size: size}, pieces...)
}

// write writes one super-packet in one piece, behind its metadata.
func (w *portWriter) write(frame []byte, packets, size int) {
	if w.stack != nil {
		w.count(nil, packets, size) // first, since the stack may answer at once
		w.cfg.Meter.In(frame[pkt.MetaLen:])
		if w.sw.taps.Load() != nil {
			w.tap(nil, frame)
		}
		w.deliverToStack(frame, packets)
		return
	}
	to, frame := w.deviceFor(frame, ether.Addrs{}, packets, size)
	if frame == nil {
		return
	}
	err := to.writeWhole(frame)
	w.count(err, packets, size)
	if w.sw.taps.Load() != nil {
		w.tap(err, frame)
	}
}

// A device is the Ethernet or TUN device that gets a super-packet, with the MACs of its frame. Those that are zero
// follow from the IP addresses.
type device struct {
	*portWriter
	macs ether.Addrs
}

// deviceFor applies NAT to a packet for the port's sandbox. It returns the device to write it to, and the bytes that take
// the place of frame. Those are nil if the packet was consumed or dropped.
func (w *portWriter) deviceFor(frame []byte, macs ether.Addrs, packets, size int) (to device, _ []byte) {
	if !w.translate(frame, packets, size) {
		return to, nil
	}
	if to = (device{w, macs}); w.masquerade != nil {
		to = w.unmasquerade(frame)
	}
	switch {
	case to.portWriter == nil:
		w.count(unix.ENETDOWN, packets, size)
		return to, nil
	case w.servesClients():
		return w.showClient(to, frame, packets)
	case w.clients != nil && w.clients.gateway.Load() == w.Port:
		w.clients.Yield(frame)
	}
	return to, frame
}

// translate applies NAT to a packet for the port's sandbox, whose headers are in
// frame, if it belongs to a flow to a VIP, and shows the result to the port's meter.
// It returns false if the NAT table consumed the packet.
func (w *portWriter) translate(frame []byte, packets, size int) bool {
	if w.alias != nil && !w.isCopy(frame) {
		w.alias.In(frame)
	}
	if w.flows == nil || !w.flows.Live() || w.isCopy(frame) || w.flows.In(frame) != vip.Consumed {
		w.cfg.Meter.In(frame[pkt.MetaLen:])
		return true
	}
	w.account.ledgers[w.shard].consumed.add(packets, size)
	return false
}

// JoinsUDP implements [pkt.Writer]. Stacks accept only single datagrams.
func (w *portWriter) JoinsUDP() bool { return w.queue != nil && w.queue.USO() }

func (w *portWriter) count(err error, packets, size int) {
	l := &w.account.ledgers[w.shard]
	if err == nil {
		l.portOut.add(packets, size)
		w.traffic[w.shard].out.add(packets, size)
		return
	}
	why := writeDrop(err)
	l.drop(why, packets)
	w.drops[why].Add(uint64(packets))
}

// writeDrop returns the drop reason for an error of a write to a port.
func writeDrop(err error) Drop {
	switch {
	case errors.Is(err, errDenied):
		return DropDenied
	case errors.Is(err, errUnknownSource):
		return DropUnknownSource
	case errors.Is(err, clientnat.ErrForged):
		return DropSpoofed
	case errors.Is(err, errFlowsFull), errors.Is(err, clientnat.ErrFull):
		return DropFlowsFull
	case errors.Is(err, unix.EIO), errors.Is(err, unix.EBADFD), errors.Is(err, unix.ENXIO), errors.Is(err, unix.ENETDOWN):
		return DropPortDown
	}
	return DropPortWrite
}

var _ pkt.Writer = (*portWriter)(nil)
