package netstack

import (
	"errors"
	"math/rand/v2"
	"net/netip"
	"sync"
	"sync/atomic"

	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowfile"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/udp/datagram"
	"github.com/ovnd/ovnd/internal/udp/udpflow"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// UDP to a VIP is translated in both directions (NAT): a backend gets the client's
// datagrams from a port of the balancer's own address. Super-packets are not split.
// gVisor handles only the first datagram of a flow, and fragments, which it
// reassembles.

// Flows are translated to these ports of the balancer's address. The stack's own
// endpoints use the range above.
const (
	firstNATPort = 1024
	lastNATPort  = stacklink.FirstPort - 1
)

// A flowKey identifies a UDP flow by the addresses that its client sees.
type flowKey struct{ client, vip netip.AddrPort }

func (k flowKey) sender() netip.Addr     { return k.client.Addr() }
func (k flowKey) server() netip.AddrPort { return k.vip }

// A backendKey identifies a UDP flow by the backend's address and the port of the
// balancer.
type backendKey struct {
	port    uint16
	backend netip.AddrPort
}

// A flow carries the datagrams between one client port and one port of a VIP.
type flow struct {
	udpflow.Activity
	nat       *udpNAT
	key       flowKey
	far       backendKey
	backend   *backend
	selection *selection           // knows the backends that were tried before
	ended     atomic.Bool          // closed, or refused by the backend
	previous  atomic.Pointer[flow] // to a backend that drains, whose late answers still pass; may be nil

	toBackend, toClient flowtrack.FullRewrite
}

// Close implements [udpflow.Flow].
func (f *flow) Close() {
	for ; f != nil; f = f.previous.Load() {
		f.end()
	}
}

// end is Close without the previous flows.
func (f *flow) end() {
	if !f.ended.Swap(true) {
		f.nat.release(f.far)
		f.nat.file.Remove(f)
		f.backend.closed()
	}
}

// recordAnswer records datagrams from the backend.
func (f *flow) recordAnswer(saved *savedFlows) {
	if !f.Answered() {
		saved.markAnswered(f)
	}
	f.Received()
}

// udpNAT contains the UDP flows of a balancer.
type udpNAT struct {
	*udpflow.Table[flowKey, *flow]
	own  netip.Addr     // the balancer's address
	file *flowfile.File // may be nil

	mu        sync.RWMutex
	byBackend map[backendKey]*flow
}

func (n *udpNAT) init(cfg *BalancerConfig) {
	n.own, n.file = cfg.Addr.Addr(), cfg.FlowFile
	n.mu.Lock()
	n.byBackend = make(map[backendKey]*flow)
	n.mu.Unlock()
	n.Table = udpflow.NewShared[flowKey, *flow](udpflow.Config[flowKey]{
		Limit: cfg.maxFlows, ClientOf: flowKey.sender, PortOf: flowKey.server,
	})
}

// connect assigns f a port of the balancer that no other flow to the same backend uses.
// It tries wanted first, unless that is 0. It returns false if no port is free.
func (n *udpNAT) connect(f *flow, backend netip.AddrPort, wanted uint16) bool {
	const ports = lastNATPort - firstNATPort + 1
	n.mu.Lock()
	defer n.mu.Unlock()
	first := rand.IntN(ports)
	if wanted >= firstNATPort {
		first = int(wanted - firstNATPort)
	}
	for i := range ports {
		key := backendKey{uint16(firstNATPort + (first+i)%ports), backend}
		if _, taken := n.byBackend[key]; taken {
			continue
		}
		own := netip.AddrPortFrom(n.own, key.port)
		f.far = key
		f.toBackend = flowtrack.NewFullRewrite(f.key.client, f.key.vip, own, backend)
		f.toClient = flowtrack.NewFullRewrite(backend, own, f.key.vip, f.key.client)
		n.byBackend[key] = f // f must be complete: a late datagram to an earlier flow may find it
		return true
	}
	return false
}

func (n *udpNAT) release(key backendKey) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.byBackend, key)
}

// answered returns the flow for a datagram from a backend, nil if there is none.
func (n *udpNAT) answered(key backendKey) *flow {
	n.mu.RLock()
	defer n.mu.RUnlock()
	return n.byBackend[key]
}

// translateUDP forwards a super-packet of an open flow. It returns false for any other
// packet, which the stack must handle. It does not keep frame.
func (b *Balancer) translateUDP(frame []byte, packets int) bool {
	change, at := b.translationOf(frame)
	if change == nil {
		return false
	}
	out := translated.Get().(*translatedFrame)
	defer translated.Put(out)
	out.list[0] = out.buf[:copy(out.buf[:], frame)]
	applyNAT(change, out.list[0], at)
	b.link.Count(packets)
	b.cfg.Send(out.list[:])
	return true
}

// Rewrite translates a super-packet of an open UDP flow in place. The result can be
// sent on as a packet of the balancer. Rewrite returns false for any other packet; pass
// that to [Balancer.Deliver].
func (b *Balancer) Rewrite(frame []byte, packets int) bool {
	change, at := b.translationOf(frame)
	if change == nil {
		return false
	}
	applyNAT(change, frame, at)
	b.link.Count(packets)
	return true
}

// translationOf returns the translation for a super-packet of an open UDP flow, and the
// offset of its UDP header. It returns nil for any other packet.
func (b *Balancer) translationOf(frame []byte) (change *flowtrack.FullRewrite, at int) {
	packet := frame[pkt.MetaLen:]
	if len(packet) < encap.IPv4HeaderLen+encap.UDPHeaderLen || !stacklink.IsUDP(packet) {
		return nil, 0
	}
	ip, err := encap.ParseIP(packet)
	if err != nil || ip.Protocol != encap.ProtocolUDP || ip.IsFragment() || len(ip.Payload()) < encap.UDPHeaderLen {
		return nil, 0
	}
	if !b.fits(frame, ip) {
		return nil, 0
	}
	udp := encap.UDP(ip.Payload())
	from, to := netip.AddrPortFrom(ip.Src(), udp.SrcPort()), netip.AddrPortFrom(ip.Dst(), udp.DstPort())
	if to.Addr() == b.udp.own {
		f := b.udp.answered(backendKey{to.Port(), from})
		if f == nil {
			return nil, 0
		}
		f.recordAnswer(&b.saved)
		return &f.toClient, ip.Transport
	}
	f, ok := b.udp.Get(flowKey{from, to})
	if !ok || f.ended.Load() || f.backend.releases(f.Answered()) {
		return nil, 0
	}
	f.Sent()
	return &f.toBackend, ip.Transport
}

// fits reports whether the balancer may send the datagrams of a super-packet without fragmenting them. A
// guest receives larger ones than it sends.
func (b *Balancer) fits(frame []byte, ip encap.IP) bool {
	if meta := pkt.ParseMeta(frame); meta.GSO == pkt.GSOUDP {
		return ip.Transport+encap.UDPHeaderLen+int(meta.GSOSize) <= b.cfg.MTU
	}
	return len(ip.Packet) <= b.cfg.MTU
}

// A translatedFrame is a super-packet that is being sent.
type translatedFrame struct {
	buf  [pkt.MaxSuper]byte
	list [1][]byte
}

var translated = sync.Pool{New: func() any { return new(translatedFrame) }}

// applyNAT translates a super-packet after its metadata. at is the offset of its UDP header in the packet.
func applyNAT(change *flowtrack.FullRewrite, frame []byte, at int) {
	var p flowtrack.Parsed
	p.Packet, p.Transport, p.Protocol, p.Partial = frame[pkt.MetaLen:], at, encap.ProtocolUDP, frame[0]&pkt.NeedsChecksum != 0
	change.Apply(&p)
}

// handleUDP handles the datagrams that translateUDP does not forward: the first of a
// flow, and those that need fragments. It returns false to make gVisor answer
// with "port unreachable".
func (b *Balancer) handleUDP(id stack.TransportEndpointID, p *stack.PacketBuffer) bool {
	d, done := b.loop.udp.Handle(id, p)
	if done {
		return true
	}
	from, to, payload := d.From, d.To, d.Run
	if to.Addr() == b.udp.own {
		f := b.udp.answered(backendKey{to.Port(), from})
		if f == nil {
			b.cfg.Drops.Add(drops.PortClosed, 1)
			return false
		}
		f.recordAnswer(&b.saved)
		b.sendUDP(f.key.vip, f.key.client, payload)
		return true
	}
	f, err := b.openFlow(flowKey{from, to})
	switch {
	case errors.Is(err, errNoBackend):
		b.counters.flowsNoBackend.Add(1)
		b.cfg.Drops.Add(drops.NoBackend, 1)
		return false
	case errors.Is(err, udpflow.ErrFull):
		b.counters.flowsOverCap.Add(1)
		b.cfg.Drops.Add(drops.FlowsFull, 1)
		return true
	case err != nil:
		b.cfg.Drops.Add(drops.PortClosed, 1) // the balancer is closing
		return true
	}
	f.Sent()
	b.sendUDP(netip.AddrPortFrom(b.udp.own, f.far.port), f.far.backend, payload)
	return true
}

// sendUDP sends a datagram from an address of the balancer, fragmented if necessary.
func (b *Balancer) sendUDP(from, to netip.AddrPort, payload datagram.Run) {
	if b.loop.udp.SendFragments(from, to, payload) != nil {
		b.cfg.Drops.Add(drops.PortClosed, 1) // the stack no longer has the VIP
	}
}

// openFlow returns the flow for key. It opens a flow to the next backend if the key is new, or if
// the present backend has refused or released its flow.
func (b *Balancer) openFlow(key flowKey) (*flow, error) {
	var a *selection
	old, found := b.udp.Get(key)
	moves := found && (old.ended.Load() || old.backend.releases(old.Answered())) && b.udp.Remove(key, old)
	if moves && old.ended.Load() {
		a = old.selection // only this goroutine uses it now
	}
	f, isNew, err := b.udp.GetOrOpen(key, func() (*flow, error) { return b.newFlow(key, a) })
	if isNew {
		b.counters.flows.Add(1)
	}
	if moves {
		b.retire(old, f)
	}
	return f, err
}

// newFlow returns a flow to the next backend of a selection. If a is nil, it begins one.
func (b *Balancer) newFlow(key flowKey, a *selection) (*flow, error) {
	var before flowfile.Flow
	if a == nil {
		s := b.backends.byVIP(key.vip.Addr())
		if s == nil {
			return nil, errNoBackend
		}
		a = b.selectPinned(s, pinKey{directory.UDP, key})
		var ok bool
		if before, ok = b.saved.resume(key, a); !ok {
			return nil, errNoBackend
		}
	}
	bk, addr, ok := a.next()
	if !ok {
		return nil, errNoBackend
	}
	f := &flow{nat: &b.udp, key: key, backend: bk, selection: a}
	if !b.udp.connect(f, addr, before.SourcePort) {
		return nil, udpflow.ErrFull
	}
	bk.opened()
	b.saved.add(f, key, true, bk.addr, f.far.port)
	if hadAnswer(before, bk) || f.Answered() { // an answer may have arrived before the flow was saved
		f.Received()
		b.saved.markAnswered(f)
	}
	return f, nil
}

// retire keeps a flow that has left the table for its late answers, as long as its successor lives. next may be nil.
func (b *Balancer) retire(old, next *flow) {
	b.udp.file.Remove(old) // the next process needs only the new backend
	for f, n := old, 1; f != nil; f, n = f.previous.Load(), n+1 {
		if n == udpflow.MaxPrevious {
			f.previous.Swap(nil).Close()
		}
	}
	if next == nil || !next.previous.CompareAndSwap(nil, old) || next.ended.Load() { // no successor will close it
		old.Close()
	}
}

// refusedUDP handles the ICMP error "port unreachable" for a translated datagram. If
// the error comes from the backend, the client's next datagram goes to the next
// backend.
func (b *Balancer) refusedUDP(packet []byte) {
	from, to, ok := stacklink.RefusedDatagram(packet)
	if !ok {
		return
	}
	if from.Addr() == b.udp.own {
		if f := b.udp.answered(backendKey{from.Port(), to}); f != nil {
			f.end()
			f.backend.failed(false)
		}
		return
	}
	if f, ok := b.udp.Get(flowKey{to, from}); ok && b.udp.Remove(f.key, f) {
		f.Close()
	}
}
