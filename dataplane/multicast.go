package dataplane

import (
	"errors"
	"net/netip"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/internal/ether"
	"github.com/ovnd/ovnd/dataplane/lan"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

/* Multicast and broadcast

The sender's node makes a copy for each next hop with a member (head-end replication), and each node makes one for each
of its own members. Faults and rules apply there, to each copy. multicast_table.go has the receivers, and querier.go
keeps them current.

Copies share the packet's memory, so nothing may change it. They leave in batches like other packets: the datagrams
from the underlay are joined once, and each member gets the same super-packet. In the ledger each copy but the first
counts as originated. */

// Limits of one sender on a node. Senders whose addresses end in the same byte share them.
const (
	copiesPerSecond = 2_000_000
	copyBurst       = 100 * time.Millisecond
	// minCopies is the least number of copies that a datagram counts as.
	minCopies = 8
	// In a turn with more than longTurn copies of super-packets, other packets wait too long. Each further one counts
	// as at least longTurnDatagrams datagrams, because a write costs as much as they do.
	longTurn          = 1024
	longTurnDatagrams = 16
)

// copyLimits are token buckets. Each holds the time since started at which it is full again.
type copyLimits [256]atomic.Int64

var started = time.Now()

// allow reports whether src may cause copies now, and counts them.
func (l *copyLimits) allow(src netip.Addr, copies int) bool {
	bucket, now := &l[src.As16()[15]], int64(time.Since(started))
	for {
		full := bucket.Load()
		if full-now > int64(copyBurst) {
			return false
		}
		if bucket.CompareAndSwap(full, max(full, now)+int64(copies)*int64(time.Second/copiesPerSecond)) {
			return true
		}
	}
}

// A groupPacket is a super-packet for several ports.
type groupPacket struct {
	net           *network
	from          *Port        // nil if it came from the underlay or has waited
	macs          ether.Addrs  // on a bridge
	pieces        []unix.Iovec // the first has the metadata and the headers
	packets, size int          // wire packets, and their bytes
}

// header returns the IP packet without its end.
func (g *groupPacket) header() encap.IP {
	var p flowtrack.Parsed
	p.Parse(unsafeBytes(&g.pieces[0])[pkt.MetaLen:]) // it was parsed before
	return p.IP
}

// groupPacketOf returns a packet as a groupPacket, which is valid until the next call.
func (f *forwarder) groupPacketOf(p *packet) groupPacket {
	p.plan.PutHeaderLen(p.frame)
	f.piece[0] = pkt.Piece(p.data())
	g := groupPacket{net: p.net, from: p.port, pieces: f.piece[:], packets: p.plan.Count(), size: p.plan.WireLen()}
	if p.net.isBridge() {
		g.macs = ether.Addrs{Dst: groupMAC(p.ip.Dst()), Src: p.macs.Src}
	}
	return g
}

// forwardToGroup checks and forwards a port's packet for a multicast or broadcast address.
func (f *forwarder) forwardToGroup(p *packet) {
	p.to = route{group: true}
	switch {
	case !p.net.isBridge() && !p.net.floods(p.ip), !p.port.hasMulticast():
		f.dropMulticast(p)
	case !f.checkSource(p):
	case p.net.isBridge() && !f.checkRouter(p):
	case p.plan.Len() > p.net.mtu:
		f.dropPacket(p, DropTooBig)
	case p.net.hub != nil:
		f.sendToHub(p)
	case p.ip.Protocol == lan.ProtocolIGMP:
		f.snoop(p)
	default:
		p.port.cfg.Meter.Out(p.ip.Packet)
		f.streaming = f.streaming || len(p.ip.Packet) > maxRequest
		if f.permits(p) && !f.awaitNodes(p) {
			f.fanOut(p, p.net.groups.receiversOf(p.ip.Dst()))
		}
	}
}

// snoop reads a port's IGMP message. No other port gets it, because hosts of versions 1 and 2 would keep their own
// reports back. VTEPs outside the cluster do: a bridge behind them may be snooping too.
func (f *forwarder) snoop(p *packet) {
	tick, err := p.port.groups.Learn(p.ip.Payload(), time.Now())
	if tick {
		f.sw.querier.checkSoon()
	}
	switch static := &p.net.groups.static; {
	case errors.Is(err, lan.ErrTooManyGroups):
		f.dropPacket(p, DropGroupsFull)
	case err != nil:
		f.dropPacket(p, DropMalformed)
	case len(static.hops) == 0:
		p.net.ledgers[f.shard].consumed.add(p.plan.Count(), p.plan.WireLen())
	case f.permits(p):
		f.fanOut(p, static)
	}
}

// awaitsNodes reports whether this node has just joined the network, and gossip has not named the others yet.
func (n *network) awaitsNodes() bool { return !n.groups.hasNodes && n.snap.Young() }

// awaitNodes keeps the first packets of a network's first task on this node. It reports whether the packet was kept.
func (f *forwarder) awaitNodes(p *packet) bool { return p.net.awaitsNodes() && f.awaitEndpoint(p) }

// fanOut sends a port's packet to receivers, but not back to the port.
func (f *forwarder) fanOut(p *packet, to *receivers) {
	g, copies := f.groupPacketOf(p), len(to.hops)
	for _, port := range to.ports {
		if port != p.port {
			copies++
		}
	}
	if why, ok := f.admitCopies(&g, p.port.cfg.Addrs[0], copies); !ok {
		f.drop(p.port, why, g.packets)
		return
	}
	mac := groupMAC(p.ip.Dst())
	for i, hop := range to.hops {
		c := *p
		c.to, c.lane = route{via: hop, mac: mac, group: true}, uint8(i)
		switch {
		case hop.vtep != nil:
			f.sendToVTEP(&c)
		case hop.node != nil:
			f.sendToNode(&c)
		default:
			f.drop(p.port, DropNoSession, g.packets)
		}
	}
	f.deliverCopies(&g, to.ports)
}

// admitCopies accounts for the copies of a packet, or returns the reason to drop it.
func (f *forwarder) admitCopies(g *groupPacket, src netip.Addr, copies int) (why Drop, ok bool) {
	if copies == 0 {
		return DropNoMember, false
	}
	datagrams := g.packets
	if f.copies > longTurn {
		datagrams = max(datagrams, longTurnDatagrams)
	}
	if !g.net.copyLimits.allow(src, datagrams*max(copies, minCopies)) {
		return DropMulticastRate, false
	}
	f.copies += copies
	g.net.ledgers[f.shard].originated.add((copies-1)*g.packets, (copies-1)*g.size)
	return 0, true
}

// deliverCopies passes a packet to ports other than its sender, each through its faults and rules.
func (f *forwarder) deliverCopies(g *groupPacket, ports []*Port) {
	var routed netip.Addr // the source, unless the sender was given it
	if g.net.isBridge() && g.from != nil && !g.from.has(g.header().Src()) {
		routed = g.header().Src()
	}
	for _, to := range ports {
		switch {
		case to == g.from:
		case routed.IsValid() && to.trustsOverlayFor(routed):
			f.drop(g.from, DropSpoofed, g.packets)
		case g.net.faults == nil || !f.impairCopy(g, to):
			f.deliverCopy(g, to)
		}
	}
}

// impairCopy drops or delays the copy for a port, and returns false if no fault applies to it. A fault that resets
// only drops: nothing answers multicast with an error (RFC 1122 §3.2.2).
func (f *forwarder) impairCopy(g *groupPacket, to *Port) bool {
	ip := g.header()
	from := ip.Src()
	if g.from != nil {
		from = g.from.cfg.Addrs[0]
	}
	line, ok := g.net.faults.LineBetween(ip, from, to.cfg.Addrs[0], nil)
	if !ok {
		return false
	}
	if line.Resets() {
		line.CountRefused(g.packets)
		f.drop(to, DropFault, g.packets)
		return true
	}
	p := packet{net: g.net, port: to, macs: g.macs, frame: joinPieces(nil, g.pieces)}
	_ = p.parse() // parsed before
	f.sendOnLine(&p, line, true)
	return true
}

// deliverCopy passes a packet to one port, if its rules allow that.
func (f *forwarder) deliverCopy(g *groupPacket, to *Port) {
	switch w := &to.writers[f.shard]; {
	case !w.admits(g.packets, g.pieces...):
	case to.stack == nil:
		f.tunWriter.add(tunWrite{to: w, device: device{macs: g.macs}, packets: g.packets, size: g.size}, g.pieces...)
	default:
		w.write(joinPieces(w.scratch, g.pieces), g.packets, g.size)
	}
}

// isCopy reports whether a super-packet for the port is a copy of a multicast or broadcast packet.
func (p *Port) isCopy(frame []byte) bool {
	ip := frame[pkt.MetaLen:]
	return ip[0]>>4 == 4 && !p.has(encap.IPv4(ip).Dst())
}

// deliverToGroup passes a packet of another node to the members on this one.
func (f *forwarder) deliverToGroup(n *network, pieces []unix.Iovec, packets, size int) {
	g := groupPacket{net: n, pieces: pieces, packets: packets, size: size}
	ip := g.header()
	ports := n.groups.receiversOf(ip.Dst()).ports
	if why, ok := f.admitCopies(&g, ip.Src(), len(ports)); ok {
		f.deliverCopies(&g, ports)
	} else {
		n.ledgers[f.shard].drop(why, packets)
	}
}

// A groupWriter takes the multicast and broadcast packets of a network from one goroutine's joiner.
type groupWriter struct {
	net       *network
	forwarder *forwarder
}

// WriteSuper implements [pkt.Writer].
func (w *groupWriter) WriteSuper(pieces []unix.Iovec, packets, size int) {
	w.forwarder.deliverToGroup(w.net, pieces, packets, size)
}

// JoinsUDP implements [pkt.Writer].
func (w *groupWriter) JoinsUDP() bool { return w.net.groups.joinsUDP }

// InjectCopy is like [StackPort.Inject] for an uplink's multicast or broadcast packet. The switch at its far end has
// made this copy for the port with the address to.
func (p *StackPort) InjectCopy(to netip.Addr, frame []byte) {
	p.inject(func(f *forwarder, e *entry) {
		c := packet{net: e.net, port: e.port, frame: frame}
		if !f.countIn(&c) {
			return
		}
		port := c.net.fib.At(to).port
		switch {
		case !c.net.floods(c.ip):
			f.drop(c.port, DropMulticast, c.plan.Count())
		case port == nil || !port.hasMulticast():
			f.drop(c.port, DropNoMember, c.plan.Count())
		default:
			g := f.groupPacketOf(&c)
			f.deliverCopy(&g, port)
		}
	})
}
