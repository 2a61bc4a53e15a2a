package vip

import (
	"encoding/binary"
	"net/netip"

	"github.com/ovnd/ovnd/encap"
)

// ReplaceSrc is stateless NAT for a super-packet behind its metadata. If its source is was, that becomes is. So does the
// destination of a packet that it quotes. Both addresses must be of one family.
func ReplaceSrc(frame []byte, was, is netip.Addr) { replace(frame, 0, was, is) }

// ReplaceDst is like [ReplaceSrc] for the destination.
func ReplaceDst(frame []byte, was, is netip.Addr) { replace(frame, 1, was, is) }

func replace(frame []byte, which int, was, is netip.Addr) {
	var p packet
	if was == is || !p.locate(frame) {
		return
	}
	p.replaceAddr(which, was, is)
	if quoted, ok := p.QuotedIP(); ok && !p.IsFragment() {
		q := packet{Parsed: quoted}
		q.replaceAddr(1-which, was, is)
		p.updateICMPChecksum()
	}
}

// replaceAddr replaces the source (which is 0) or the destination (1), if that is was.
func (p *packet) replaceAddr(which int, was, is netip.Addr) {
	at, size := p.addrs()
	if present, _ := netip.AddrFromSlice(p.Packet[at+which*size:][:size]); present != was {
		return
	}
	c := newRewrite(netip.AddrPortFrom(was, 0), netip.AddrPortFrom(is, 0))
	switch p.Protocol {
	case encap.ProtocolTCP, encap.ProtocolUDP, encap.ProtocolICMPv6: // their checksums cover the addresses
		c.applyAddr(p, which)
	default:
		c.address(p, which)
	}
}

// ReplaceSrcPort gives a super-packet behind its metadata another source port, or a ping another identifier. An ICMP
// error gets it as the destination port of the packet that it quotes.
func ReplaceSrcPort(frame []byte, port uint16) { replacePort(frame, 0, port) }

// ReplaceDstPort is like [ReplaceSrcPort] for the destination.
func ReplaceDstPort(frame []byte, port uint16) { replacePort(frame, 1, port) }

func replacePort(frame []byte, which int, port uint16) {
	var p packet
	if !p.locate(frame) {
		return
	}
	if quoted, ok := p.QuotedIP(); ok && !p.IsFragment() {
		q := packet{Parsed: quoted}
		q.setPort(1-which, port)
		p.updateICMPChecksum()
		return
	}
	p.setPort(which, port)
}

// setPort replaces the source port (which is 0) or the destination port (1), if p has it.
func (p *packet) setPort(which int, port uint16) {
	const identifierAt = 4
	at := p.Transport + 2*which
	if p.IsICMP() {
		at = p.Transport + identifierAt
	}
	if p.FragmentOffset != 0 || len(p.Packet) < at+2 {
		return
	}
	was := binary.BigEndian.Uint16(p.Packet[at:])
	binary.BigEndian.PutUint16(p.Packet[at:], port)
	new(rewrite).updateChecksum(p, encap.Sum(^was).Add(encap.Sum(port)))
}
