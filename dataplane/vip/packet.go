package vip

import (
	"encoding/binary"
	"net/netip"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// A packet is a super-packet, or its first piece, with what NAT needs of its metadata.
type packet struct {
	flowtrack.Parsed
	partial bool // the transport checksum is the sum of the pseudo-header alone
}

// locate parses the packet after its metadata, and reports whether it is valid.
func (p *packet) locate(frame []byte) bool {
	if len(frame) <= pkt.MetaLen || !p.Parse(frame[pkt.MetaLen:]) {
		return false
	}
	p.readMeta(frame)
	return true
}

// readMeta reads from the metadata whether the transport checksum is partial. The
// metadata may also mean the checksum of an inner header, if there is a tunnel in
// the sandbox.
func (p *packet) readMeta(frame []byte) {
	if frame[0]&pkt.NeedsChecksum == 0 {
		return
	}
	m := pkt.ParseMeta(frame)
	p.partial = int(m.CsumStart) == p.Transport && int(m.CsumOffset) == checksumField(p.Protocol)
}

// addrs returns the offset of the source address and the size of an address. The
// destination follows the source.
func (p *packet) addrs() (at, size int) {
	if p.Is6() {
		return 8, 16
	}
	return 12, 4
}

// checksumField returns the offset of the checksum in a transport header.
func checksumField(protocol uint8) int {
	const icmpChecksumOffset = 2
	switch protocol {
	case encap.ProtocolTCP:
		return encap.TCPChecksumOffset
	case encap.ProtocolICMP, encap.ProtocolICMPv6:
		return icmpChecksumOffset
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
	port := p.Transport + 2
	if dst {
		at += size
		port = p.Transport
	}
	copy(p.Packet[at:at+size], c.addr[:size])
	if !p.Is6() {
		h := encap.IPv4(p.Packet)
		h.SetChecksum(adjust(h.Checksum(), c.pseudo))
	}
	if p.FragmentOffset != 0 || len(p.Packet) < port+2 {
		return
	}
	binary.BigEndian.PutUint16(p.Packet[port:], c.port)
	c.updateChecksum(p, c.all)
}

// updateChecksum updates the transport checksum after the data has changed by delta.
func (c *rewrite) updateChecksum(p *packet, delta encap.Sum) {
	field := p.Transport + checksumField(p.Protocol)
	if len(p.Packet) < field+2 {
		return
	}
	sum := binary.BigEndian.Uint16(p.Packet[field:])
	switch {
	case p.partial:
		sum = uint16(encap.Sum(sum).Add(c.pseudo))
	case p.Protocol == encap.ProtocolUDP && sum == 0:
		return // there is none (RFC 768)
	default:
		sum = adjust(sum, delta)
		if sum == 0 && p.Protocol == encap.ProtocolUDP {
			sum = 0xffff
		}
	}
	binary.BigEndian.PutUint16(p.Packet[field:], sum)
}

// adjust returns the new value of the checksum field hc after the data has changed by
// delta.
func adjust(hc uint16, delta encap.Sum) uint16 { return encap.Sum(^hc).Add(delta).Checksum() }
