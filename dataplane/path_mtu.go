package dataplane

import (
	"encoding/binary"
	"iter"
	"math/rand/v2"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
)

// mtu returns the size of the largest inner packet for p's next hop.
func (p *packet) mtu() int {
	if node := p.to.via.node; node != nil {
		return p.net.sealedMTU(node)
	}
	if path := p.to.via.vtep.path.Load(); path != nil {
		return path.innerMTU(p.net.mtu, encap.PlainOverhead)
	}
	return p.net.mtu
}

// readRouteMTU limits a path for which probes have set no limit to what this machine's route takes. So
// the first packets pass an interface with a small MTU too, such as that of a VPN.
func (p *path) readRouteMTU() {
	p.mtuMu.Lock()
	defer p.mtuMu.Unlock()
	if p.mtuProbed {
		return
	}
	datagram, node := 0, p.node.Load()
	if to := p.overUDP(); to != nil {
		datagram = p.sw.MaxDatagram(to.AddrPort())
	}
	if datagram >= max(node.maxDatagram, node.maxSealed) {
		datagram = 0
	}
	p.setMTULocked(datagram)
}

func (p *path) setMTULocked(datagram int) {
	if datagram != 0 {
		datagram = max(datagram, encap.MinMTU4+encap.SealedOverhead)
	}
	p.mtu.Store(int32(datagram))
}

// tooBigForPath handles a packet that fits its network but not the path to its next hop, as a
// router would: it fragments the packet if that is allowed, and tells the sender otherwise.
func (f *forwarder) tooBigForPath(p *packet, mtu int) {
	if p.ip.Is6() || p.isAtomic() && !p.to.group && !p.tooBigBySealing(mtu) && f.insistsOnDF(p) {
		f.dropPacket(p, DropTooBig)
		f.tx.sendTooBig(p.net, p.port, p.ip, mtu)
		return
	}
	f.fragment(p, mtu)
}

// isAtomic reports whether an IPv4 packet is whole and has DF.
func (p *packet) isAtomic() bool { return !p.ip.IsFragment() && encap.IPv4(p.ip.Packet).DontFragment() }

// fragment sends a packet in fragments of up to mtu bytes. One of IPv6 has to be from a stack of this process.
func (f *forwarder) fragment(p *packet, mtu int) {
	if need := p.plan.Len() + pkt.MetaLen + mtu; len(f.fragments) < need {
		f.fragments = make([]byte, need)
	}
	whole, frame := f.fragments[:p.plan.Len()], f.fragments[p.plan.Len():]
	pkt.Meta{}.Put(frame)
	p.net.ledgers[f.shard].consumed.add(p.plan.Count(), p.plan.WireLen())
	for i := range p.plan.Count() {
		n := p.plan.Put(whole, nil, 0, i, i+1)
		for fragment := range f.fragmentsOf(p, whole[:n], frame[pkt.MetaLen:], mtu) {
			part := packet{net: p.net, port: p.port, src: p.src, to: p.to, lane: p.lane, known: p.known, frame: frame[:pkt.MetaLen+len(fragment)]}
			f.sendFragment(&part)
		}
	}
}

// fragmentsOf splits one wire packet of p. Each fragment is written to buf.
func (f *forwarder) fragmentsOf(p *packet, wire, buf []byte, mtu int) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		if p.ip.Is6() {
			fragment6(wire, buf[:mtu], yield)
			return
		}
		if p.isAtomic() { // its ID need not be unique (RFC 6864)
			f.fragmentID++
			encap.IPv4(wire).SetID(f.fragmentID)
		}
		encap.IPv4(wire).Fragments(buf, mtu)(func(fragment encap.IPv4) bool { return yield(fragment) })
	}
}

// fragment6 splits an IPv6 packet into fragments that fit buf (RFC 8200 §4.5). The packet has no extension header, or is
// a fragment itself.
func fragment6(ip encap.IPv6, buf []byte, yield func([]byte) bool) {
	const fragmentHeader, headerLen, moreFragments = 44, 8, 1
	payload, header := ip.Payload(), [headerLen]byte{ip.NextHeader()}
	binary.BigEndian.PutUint32(header[4:], rand.Uint32())
	if ip.NextHeader() == fragmentHeader {
		header, payload = [headerLen]byte(payload), payload[headerLen:]
	}
	offset, room := binary.BigEndian.Uint16(header[2:]), (len(buf)-encap.IPv6HeaderLen-headerLen)&^7
	for at := 0; at < len(payload); at += room {
		part, field := payload[at:], offset+uint16(at)
		if len(part) > room {
			part, field = part[:room], field|moreFragments
		}
		binary.BigEndian.PutUint16(header[2:], field)
		fragment := encap.PutIPv6(buf, ip.Src(), ip.Dst(), fragmentHeader, ip.HopLimit(), headerLen+len(part))
		copy(fragment.Payload(), header[:])
		copy(fragment.Payload()[headerLen:], part)
		if !yield(fragment) {
			return
		}
	}
}

// insistsOnDF reports whether the sender of an IPv4 packet with DF wants an error instead of fragments.
//
// Linux sets DF in all UDP datagrams that fit the interface. Most senders would never repeat one, and
// ICMP makes the next call on a connected socket fail. Only an unconnected socket that has asked for DF
// (IP_PMTUDISC_DO or _PROBE, as QUIC does) can be told apart: its ID is always 0. The ID of the others
// is a counter, which passes 0 too, but not twice in a row. gVisor ignores the error.
func (f *forwarder) insistsOnDF(p *packet) bool {
	if p.ip.Protocol != encap.ProtocolUDP {
		return true
	}
	w, id := &p.port.writers[f.shard], encap.IPv4(p.ip.Packet).ID()
	previous := w.oversizeID
	w.oversizeID = id
	return p.port.stack == nil && id == 0 && previous == 0
}

func (f *forwarder) sendFragment(p *packet) {
	l := &p.net.ledgers[f.shard]
	l.originated.add(1, len(p.frame)-pkt.MetaLen)
	switch {
	case p.parse() != nil:
		l.drop(DropMalformed, 1)
	case p.to.port != nil:
		f.sendToPort(p)
		f.tunWriter.flush() // the next fragment takes its memory
	case p.to.via.node != nil:
		f.sendSealed(p)
	default:
		f.tx.addPlain(p)
	}
}
