package flowtrack

import (
	"encoding/binary"
	"net/netip"

	"github.com/ovnd/ovnd/encap"
)

// An End is the source or the destination of a packet.
type End int

// The ends, in the order of their fields in all headers.
const (
	Src End = iota
	Dst
)

// Other returns the opposite end.
func (e End) Other() End { return 1 - e }

// A Rewrite is NAT for the address of one end and the port of the other end: packets to a backend get its address and
// another source port, and the answers get the reverse. It has the effect of that change on the checksums, so that
// they are updated instead of recomputed.
type Rewrite struct {
	addr   [16]byte // IPv4 uses the first 4
	port   uint16
	pseudo encap.Sum // the effect of the address
	all    encap.Sum // the effect of address and port
}

// NewRewrite returns the rewrite of an address and a port. Both addresses must be of one IP version.
func NewRewrite(was, is netip.AddrPort) Rewrite {
	r := Rewrite{port: is.Port()}
	from, to := was.Addr().AsSlice(), is.Addr().AsSlice()
	copy(r.addr[:], to)
	for i := 0; i < len(from); i += 2 {
		r.pseudo = r.pseudo.Add(change(binary.BigEndian.Uint16(from[i:]), binary.BigEndian.Uint16(to[i:])))
	}
	r.all = r.pseudo.Add(change(was.Port(), is.Port()))
	return r
}

// Apply rewrites the address of an end, and the port of the other end. It skips the fields that p lacks, as a later
// fragment does, or a packet that an ICMP error quotes.
func (r *Rewrite) Apply(p *Parsed, end End) {
	r.putAddr(p, end) // unlike ApplyIP, these two calls are inlined
	r.adjustIP(p)
	if at := p.Transport + 2*int(end.Other()); p.FragmentOffset == 0 && len(p.Packet) >= at+2 {
		binary.BigEndian.PutUint16(p.Packet[at:], r.port)
		p.AdjustChecksum(r.pseudo, r.all)
	}
}

// ApplyAddr is like Apply, but leaves the ports alone.
func (r *Rewrite) ApplyAddr(p *Parsed, end End) {
	r.ApplyIP(p, end)
	if p.FragmentOffset == 0 {
		p.AdjustChecksum(r.pseudo, r.pseudo)
	}
}

// ApplyIP is like Apply, but changes only the IP header.
func (r *Rewrite) ApplyIP(p *Parsed, end End) {
	r.putAddr(p, end)
	r.adjustIP(p)
}

func (r *Rewrite) adjustIP(p *Parsed) {
	if !p.Is6() {
		binary.BigEndian.PutUint16(p.Packet[10:], adjust(binary.BigEndian.Uint16(p.Packet[10:]), r.pseudo))
	}
}

func (r *Rewrite) putAddr(p *Parsed, end End) {
	if p.Is6() {
		*(*[16]byte)(p.Packet[8+16*end:]) = r.addr
	} else {
		*(*[4]byte)(p.Packet[12+4*end:]) = [4]byte(r.addr[:4])
	}
}

// A FullRewrite is NAT for both addresses and both ports.
type FullRewrite struct{ src, dst Rewrite } // dst has the effect of both, so that each checksum is updated once

// NewFullRewrite returns the rewrite of a source and a destination. All addresses must be of one IP version.
func NewFullRewrite(wasSrc, wasDst, src, dst netip.AddrPort) FullRewrite {
	s, d := NewRewrite(wasSrc, src), NewRewrite(wasDst, dst)
	s.port, d.port, d.pseudo, d.all = d.port, s.port, d.pseudo.Add(s.pseudo), d.all.Add(s.all)
	return FullRewrite{s, d}
}

// Apply rewrites a packet that has ports.
func (r *FullRewrite) Apply(p *Parsed) {
	r.src.putAddr(p, Src)
	binary.BigEndian.PutUint16(p.Packet[p.Transport+2:], r.src.port)
	r.dst.Apply(p, Dst)
}

// SetPort replaces the port of an end, or the identifier of a ping. It does nothing if p lacks that field.
func (p *Parsed) SetPort(end End, port uint16) {
	const identifierAt = 4
	at := p.Transport + 2*int(end)
	if p.IsICMP() {
		at = p.Transport + identifierAt
	}
	if p.FragmentOffset == 0 && len(p.Packet) >= at+2 {
		p.AdjustChecksum(0, change(binary.BigEndian.Uint16(p.Packet[at:]), port))
		binary.BigEndian.PutUint16(p.Packet[at:], port)
	}
}

// AdjustChecksum updates the transport checksum, if p has it. pseudo is the change of the sum of the pseudo-header, and
// all is the change of the whole sum.
func (p *Parsed) AdjustChecksum(pseudo, all encap.Sum) {
	at := p.Transport + ChecksumOffset(p.Protocol)
	if len(p.Packet) < at+2 {
		return
	}
	sum, isUDP := binary.BigEndian.Uint16(p.Packet[at:]), p.Protocol == encap.ProtocolUDP
	switch {
	case p.Partial:
		sum = uint16(encap.Sum(sum).Add(pseudo))
	case isUDP && sum == 0: // the datagram has no checksum (RFC 768)
	default:
		if sum = adjust(sum, all); isUDP && sum == 0 {
			sum = 0xffff
		}
	}
	binary.BigEndian.PutUint16(p.Packet[at:], sum)
}

// ChecksumOffset returns the offset of the checksum in the header of TCP, UDP or ICMP.
func ChecksumOffset(protocol uint8) int {
	const icmpChecksumOffset = 2
	switch protocol {
	case encap.ProtocolTCP:
		return encap.TCPChecksumOffset
	case encap.ProtocolICMP, encap.ProtocolICMPv6:
		return icmpChecksumOffset
	}
	return encap.UDPChecksumOffset
}

// change returns how the sum of some data changes when one of its words is replaced.
func change(was, is uint16) encap.Sum { return encap.Sum(^was).Add(encap.Sum(is)) }

// adjust returns a checksum after the sum of its data has changed by delta (RFC 1624 §3, equation 3).
func adjust(checksum uint16, delta encap.Sum) uint16 {
	return encap.Sum(^checksum).Add(delta).Checksum()
}
