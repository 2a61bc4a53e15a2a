package vip

import "github.com/ovnd/ovnd/encap"

// Options of a TCP header.
const (
	optionEnd  = 0
	optionNop  = 1
	optionMD5  = 19 // RFC 2385
	optionAuth = 29 // RFC 5925
)

// startsConnection reports whether a TCP segment is a SYN that every listening backend
// answers. Backends ignore damaged packets, some IP options and signatures with an
// unknown key. The proxy carries such connections: otherwise one client could make a
// backend seem unresponsive to all others.
func (p *packet) startsConnection() bool {
	const kinds = encap.TCPFlagSYN | encap.TCPFlagACK | encap.TCPFlagRST | encap.TCPFlagFIN
	t := p.TCP()
	if t.Flags()&kinds != encap.TCPFlagSYN || p.IsFragment() || p.isSigned() {
		return false
	}
	if p.Is6() {
		if p.Transport != encap.IPv6HeaderLen {
			return false
		}
	} else if p.Transport != encap.IPv4HeaderLen || !encap.IPv4(p.Packet).ChecksumOK() {
		return false
	}
	return p.Partial || encap.Checksum(p.Packet[p.Transport:], p.PseudoSum(len(p.Packet)-p.Transport)) == 0
}

// isSigned reports whether a TCP header has a signature option, or malformed
// options.
func (p *packet) isSigned() bool {
	t := p.TCP()
	if t.HeaderLen() > len(t) {
		return true
	}
	for o := t.Options(); len(o) > 0; {
		switch o[0] {
		case optionEnd:
			return false
		case optionNop:
			o = o[1:]
			continue
		case optionMD5, optionAuth:
			return true
		}
		if len(o) < 2 || o[1] < 2 || int(o[1]) > len(o) {
			return true
		}
		o = o[o[1]:]
	}
	return false
}
