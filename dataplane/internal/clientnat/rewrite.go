package clientnat

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// The ingress network has only IPv4, so the packets of an IPv6 client change their version, as in RFC 7915.

const (
	dontFragment, moreFragments       = 0x4000, 0x2000 // flags of IPv4
	fragmentHeader, fragmentHeaderLen = 44, 8          // of IPv6
	hopLimit                          = 64
	growth                            = encap.IPv6HeaderLen - encap.IPv4HeaderLen
)

// translate gives the super-packet p in frame other ends. For a malformed ICMP error it returns only metadata, which
// the switch counts as a drop.
func (t *Table) translate(frame []byte, p *flowtrack.Parsed, src, dst netip.AddrPort) []byte {
	quoted, isError := p.Quoted()
	if !isError {
		return t.rewrite(frame, p, src, dst)
	}
	// An ICMP error is made anew, about the quoted packet as its sender has sent it.
	about := slices.Concat(make([]byte, pkt.MetaLen), quoted.Packet)
	quoted.Packet = about[pkt.MetaLen:]
	quoted.MoreFragments = false // a truncated packet can only be parsed without a fragment header
	if !quoted.Parse(t.rewrite(about, &quoted, dst, src)[pkt.MetaLen:]) {
		return frame[:pkt.MetaLen]
	}
	out := make([]byte, pkt.MetaLen+encap.MaxPacketTooBigLen)
	return out[:pkt.MetaLen+putError(out[pkt.MetaLen:], p, quoted.IP, src.Addr())]
}

// putError writes an error like p about another packet, and returns its size. That is 0 if the quote is too short.
func putError(b []byte, p *flowtrack.Parsed, about encap.IP, src netip.Addr) int {
	const tooBig4, portUnreachable4, portUnreachable6 = 3<<8 | 4, 3<<8 | 3, 1<<8 | 4 // type and code
	kind, mtu := binary.BigEndian.Uint16(p.Payload()), int(binary.BigEndian.Uint16(p.Payload()[6:]))
	switch {
	case kind == tooBig4 && about.Is6():
		return encap.PutPacketTooBig(b, about, mtu+growth, src)
	case kind == tooBig4:
		return encap.PutFragNeeded(b, about, mtu, src)
	case kind == portUnreachable4, kind == portUnreachable6:
		return encap.PutUnreachable(b, about, encap.PortUnreachable, src)
	}
	return encap.PutUnreachable(b, about, encap.HostUnreachable, src)
}

// rewrite replaces the IP header of TCP or UDP by one without options, and sets the ports. The data stays in its place,
// unless the header grows.
func (t *Table) rewrite(frame []byte, p *flowtrack.Parsed, src, dst netip.AddrPort) []byte {
	var buf [encap.IPv6HeaderLen + fragmentHeaderLen]byte
	meta, header := pkt.ParseMeta(frame), buf[:]
	if src.Addr().Is4() {
		header = t.header4(header, frame, p, src.Addr(), dst.Addr())
	} else {
		header = header6(header, p, src.Addr(), dst.Addr())
	}
	if p.FragmentOffset == 0 {
		addrs := encap.IP{Packet: header, Protocol: p.Protocol}.PseudoSum(0).Add(^p.PseudoSum(0))
		p.Partial = meta.Flags&pkt.NeedsChecksum != 0
		p.AdjustChecksum(addrs, addrs)
		p.SetPort(flowtrack.Src, src.Port())
		p.SetPort(flowtrack.Dst, dst.Port())
	}
	if p.Protocol == encap.ProtocolTCP && meta.GSO != pkt.GSONone && p.Is6() != src.Addr().Is6() {
		meta.GSO ^= pkt.GSOTCPv4 ^ pkt.GSOTCPv6 // swaps the two, and keeps the flag for ECN
	}
	more := len(header) - p.Transport
	meta.CsumStart += uint16(more)
	if meta.HeaderLen != 0 {
		meta.HeaderLen += uint16(more)
	}
	if more > 0 {
		frame = slices.Concat(buf[:more], frame) // any bytes make room: they are overwritten below
	} else {
		frame = frame[-more:]
	}
	meta.Put(frame)
	copy(frame[pkt.MetaLen:], header)
	return frame
}

// header4 writes to b the IPv4 header for the payload of p, which is in frame.
func (t *Table) header4(b, frame []byte, p *flowtrack.Parsed, src, dst netip.Addr) []byte {
	h := encap.PutIPv4(b, src, dst, p.Protocol, 0)
	if p.Is6() {
		size := encap.IPv6HeaderLen + int(binary.BigEndian.Uint16(p.Packet[4:])) - p.Transport
		h[1] = encap.IPv6(p.Packet).TrafficClass()
		h.SetTotalLen(len(h) + size)
		id, flags := t.fragmentFields(frame, p)
		h.SetID(id)
		binary.BigEndian.PutUint16(h[6:], flags)
	} else {
		copy(h[1:9], p.Packet[1:]) // from the TOS to the TTL
		h.SetTotalLen(len(h) + h.TotalLen() - p.Transport)
	}
	h.UpdateChecksum()
	return h
}

// fragmentFields returns IPv4's identification, flags and offset for an IPv6 packet. It sets DF only where the sender
// would resend the data in smaller packets: in TCP, above the minimum MTU of IPv6.
func (t *Table) fragmentFields(frame []byte, p *flowtrack.Parsed) (id, flags uint16) {
	if p.IsFragment() {
		key, _ := p.DatagramKey()
		if flags = uint16(p.FragmentOffset / 8); p.MoreFragments {
			flags |= moreFragments
		}
		return key.RemotePort, flags // the low half of its identification
	}
	packets, size := uint32(wirePackets(frame, p)), len(p.Packet)
	if packets > 1 {
		size += int(pkt.ParseMeta(frame).GSOSize) - p.DataLen()
	}
	if p.Protocol == encap.ProtocolTCP && size > encap.MinMTU6 {
		flags = dontFragment
	}
	return uint16(t.lastID.Add(packets) - packets), flags // each wire packet takes an identification
}

// header6 writes to b the IPv6 header for the payload of an IPv4 packet.
func header6(b []byte, p *flowtrack.Parsed, src, dst netip.Addr) []byte {
	h, v4 := encap.PutIPv6(b, src, dst, p.Protocol, hopLimit, 0), encap.IPv4(p.Packet)
	binary.BigEndian.PutUint16(h, 6<<12|uint16(v4.TOS())<<4)
	if p.IsFragment() {
		offset := uint16(p.FragmentOffset)
		if p.MoreFragments {
			offset |= 1
		}
		h = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint16(append(h, p.Protocol, 0), offset), uint32(v4.ID()))
		h[6] = fragmentHeader
	}
	h.SetPayloadLen(len(h) - encap.IPv6HeaderLen + v4.TotalLen() - p.Transport)
	return h
}
