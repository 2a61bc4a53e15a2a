package vip

import (
	"net/netip"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// ReplaceSrc is stateless NAT for a super-packet behind its metadata. If its source is was, that becomes is. So does the
// destination of a packet that it quotes. Both addresses must be of one family.
func ReplaceSrc(frame []byte, was, is netip.Addr) { replace(frame, flowtrack.Src, was, is) }

// ReplaceDst is like [ReplaceSrc] for the destination.
func ReplaceDst(frame []byte, was, is netip.Addr) { replace(frame, flowtrack.Dst, was, is) }

func replace(frame []byte, end flowtrack.End, was, is netip.Addr) {
	var p packet
	if was == is || !p.locate(frame) {
		return
	}
	p.replaceAddr(end, was, is)
	if quoted, ok := p.QuotedIP(); ok && !p.IsFragment() {
		q := packet{Parsed: quoted}
		q.replaceAddr(end.Other(), was, is)
		p.updateICMPChecksum()
	}
}

// replaceAddr replaces the address of an end, if that address is was.
func (p *packet) replaceAddr(end flowtrack.End, was, is netip.Addr) {
	if end == flowtrack.Src && p.Src() != was || end == flowtrack.Dst && p.Dst() != was {
		return
	}
	c := flowtrack.NewRewrite(netip.AddrPortFrom(was, 0), netip.AddrPortFrom(is, 0))
	switch p.Protocol {
	case encap.ProtocolTCP, encap.ProtocolUDP, encap.ProtocolICMPv6: // their checksums cover the addresses
		c.ApplyAddr(&p.Parsed, end)
	default:
		c.ApplyIP(&p.Parsed, end)
	}
}

// ReplaceSrcPort gives a super-packet behind its metadata another source port, or a ping another identifier. An ICMP
// error gets it as the destination port of the packet that it quotes.
func ReplaceSrcPort(frame []byte, port uint16) { replacePort(frame, flowtrack.Src, port) }

// ReplaceDstPort is like [ReplaceSrcPort] for the destination.
func ReplaceDstPort(frame []byte, port uint16) { replacePort(frame, flowtrack.Dst, port) }

func replacePort(frame []byte, end flowtrack.End, port uint16) {
	var p packet
	if !p.locate(frame) {
		return
	}
	if quoted, ok := p.QuotedIP(); ok && !p.IsFragment() {
		quoted.SetPort(end.Other(), port)
		p.updateICMPChecksum()
		return
	}
	p.SetPort(end, port)
}
