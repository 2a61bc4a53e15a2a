package vip

import (
	"encoding/binary"
	"net/netip"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
)

// A packet is a super-packet with the positions of its headers. Its end may be
// missing: super-packets from [pkt.Joiner] come in pieces, of which this is the
// first.
type packet struct {
	b        []byte // from the IP header on
	at       int    // offset of the transport header
	v6       bool
	protocol uint8
	partial  bool // the transport checksum is the sum of the pseudo-header alone
	offset   int  // of a fragment, in bytes
	more     bool // fragments follow
}

// locate finds the headers of the packet after its metadata. Unlike [encap.ParseIP] it
// accepts a packet whose end is missing, unless it has IPv6 extension headers.
func locate(frame []byte) (p packet, ok bool) {
	if len(frame) <= pkt.MetaLen || !p.parse(frame[pkt.MetaLen:]) {
		return p, false
	}
	p.readMeta(frame)
	return p, true
}

// of is locate for a parsed packet.
func of(frame []byte, ip *encap.IP) (p packet) {
	p = packet{
		b: ip.Packet, at: ip.Transport, v6: ip.Is6(), protocol: ip.Protocol,
		offset: ip.FragmentOffset, more: ip.MoreFragments,
	}
	p.readMeta(frame)
	return p
}

// readMeta reads from the metadata whether the transport checksum is partial. The
// metadata may also mean the checksum of an inner header, if there is a tunnel in
// the sandbox.
func (p *packet) readMeta(frame []byte) {
	if frame[0]&pkt.NeedsChecksum == 0 {
		return
	}
	m := pkt.ParseMeta(frame)
	p.partial = int(m.CsumStart) == p.at && int(m.CsumOffset) == checksumField(p.protocol)
}

// parse reads the headers at the start of b.
func (p *packet) parse(b []byte) bool {
	if len(b) < encap.IPv4HeaderLen {
		return false
	}
	switch b[0] >> 4 {
	case 4:
		word := binary.BigEndian.Uint16(b[6:])
		*p = packet{
			b: b, at: int(b[0]&0x0f) * 4, protocol: b[9],
			offset: int(word&0x1fff) * 8, more: word&0x2000 != 0,
		}
		return p.at >= encap.IPv4HeaderLen && p.at <= len(b)
	case 6:
		if len(b) < encap.IPv6HeaderLen {
			return false
		}
		*p = packet{b: b, at: encap.IPv6HeaderLen, v6: true, protocol: b[6]}
		switch p.protocol {
		case encap.ProtocolTCP, encap.ProtocolUDP, encap.ProtocolICMPv6:
			return true
		}
		ip, err := encap.ParseIP(b)
		if err != nil {
			return false
		}
		*p = packet{
			b: ip.Packet, at: ip.Transport, v6: true, protocol: ip.Protocol,
			offset: ip.FragmentOffset, more: ip.MoreFragments,
		}
		return true
	}
	return false
}

// isFragment reports whether the packet is a fragment.
func (p *packet) isFragment() bool { return p.offset != 0 || p.more }

// isFlow reports whether the packet has a complete TCP or UDP header.
func (p *packet) isFlow() bool {
	switch p.protocol {
	case encap.ProtocolTCP:
		return len(p.b) >= p.at+encap.TCPHeaderLen
	case encap.ProtocolUDP:
		return len(p.b) >= p.at+encap.UDPHeaderLen
	}
	return false
}

// ports returns the source and the destination port.
func (p *packet) ports() (src, dst uint16) {
	return binary.BigEndian.Uint16(p.b[p.at:]), binary.BigEndian.Uint16(p.b[p.at+2:])
}

// addrs returns the offset of the source address and the size of an address. The
// destination follows the source.
func (p *packet) addrs() (at, size int) {
	if p.v6 {
		return 8, 16
	}
	return 12, 4
}

func (p *packet) tcp() encap.TCP { return encap.TCP(p.b[p.at:]) }

// end returns the sequence number after a segment with FIN. Such segments are never
// joined with others.
func (p *packet) end() uint32 {
	t := p.tcp()
	return t.Seq() + uint32(max(len(t)-t.HeaderLen(), 0)) + 1
}

// checksumField returns the offset of the checksum in a transport header.
func checksumField(protocol uint8) int {
	if protocol == encap.ProtocolTCP {
		return encap.TCPChecksumOffset
	}
	return encap.UDPChecksumOffset
}

// A rewrite is the NAT of one direction of a flow: a new destination address and source
// port, or a new source address and destination port. It contains their effect on the
// checksums, so that these are updated instead of recomputed (RFC 1624 §3, equation 3).
type rewrite struct {
	addr   [16]byte // the first 4 of an IPv4 one
	port   uint16
	pseudo encap.Sum // of the address, as pseudo-header and IPv4 header have it
	all    encap.Sum // of address and port
}

func newRewrite(was, is netip.AddrPort) rewrite {
	c := rewrite{port: is.Port()}
	from, to := was.Addr().AsSlice(), is.Addr().AsSlice()
	copy(c.addr[:], to)
	for i := 0; i < len(from); i += 2 {
		c.pseudo = c.pseudo.
			Add(encap.Sum(^binary.BigEndian.Uint16(from[i:]))).
			Add(encap.Sum(binary.BigEndian.Uint16(to[i:])))
	}
	c.all = c.pseudo.Add(encap.Sum(^was.Port())).Add(encap.Sum(is.Port()))
	return c
}

// apply rewrites a packet. If dst is set, as for packets to the backend, it changes the
// destination address and the source port, otherwise the source address and the
// destination port. Later fragments have no ports and no checksum, so only the address
// changes. Missing parts, as in a packet that an ICMP error quotes, are skipped.
func (c *rewrite) apply(p *packet, dst bool) {
	at, size := p.addrs()
	port := p.at + 2
	if dst {
		at += size
		port = p.at
	}
	copy(p.b[at:at+size], c.addr[:size])
	if !p.v6 {
		h := encap.IPv4(p.b)
		h.SetChecksum(adjust(h.Checksum(), c.pseudo))
	}
	if p.offset != 0 || len(p.b) < port+2 {
		return
	}
	binary.BigEndian.PutUint16(p.b[port:], c.port)
	c.updateChecksum(p, c.all)
}

// updateChecksum updates the transport checksum after the data has changed by delta.
func (c *rewrite) updateChecksum(p *packet, delta encap.Sum) {
	field := p.at + checksumField(p.protocol)
	if len(p.b) < field+2 {
		return
	}
	sum := binary.BigEndian.Uint16(p.b[field:])
	switch {
	case p.partial:
		sum = uint16(encap.Sum(sum).Add(c.pseudo))
	case p.protocol == encap.ProtocolUDP && sum == 0:
		return // there is none (RFC 768)
	default:
		sum = adjust(sum, delta)
		if sum == 0 && p.protocol == encap.ProtocolUDP {
			sum = 0xffff
		}
	}
	binary.BigEndian.PutUint16(p.b[field:], sum)
}

// adjust returns the new value of the checksum field hc after the data has changed by
// delta.
func adjust(hc uint16, delta encap.Sum) uint16 { return encap.Sum(^hc).Add(delta).Checksum() }
