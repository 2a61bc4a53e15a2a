package flowtrack

import (
	"encoding/binary"

	"github.com/ovnd/ovnd/encap"
)

// ICMPHeaderLen is the size of the header before the packet that an ICMP error quotes.
const ICMPHeaderLen = 8

// Types of ICMP messages (RFC 792, RFC 4443).
const (
	ICMPEchoReply        = 0
	ICMPUnreachable      = 3
	ICMPEcho             = 8
	icmpTimeExceeded     = 11
	icmpParameterProblem = 12
	firstICMPv6Info      = 128 // lower types are errors
)

// A Parsed is an IP packet whose end may be missing: a super-packet comes in pieces, and an ICMP error quotes only
// the start of a packet. A complete [encap.IP] is a valid Parsed too.
type Parsed struct {
	encap.IP
	// Partial means that the transport checksum is only the sum of the pseudo-header (checksum offload). Parse does not
	// set it, because the packet's metadata says so.
	Partial bool
}

// Parse reads the IP header at the start of b, and reports whether it is valid. p aliases b. Only a packet with IPv6
// extension headers has to be complete.
func (p *Parsed) Parse(b []byte) bool {
	if len(b) < encap.IPv4HeaderLen {
		return false
	}
	if b[0]>>4 != 4 {
		return p.parse6(b)
	}
	ip := encap.IPv4(b)
	p.Packet, p.Transport = b[:min(len(b), ip.TotalLen())], ip.HeaderLen()
	p.FragmentOffset, p.MoreFragments = ip.FragmentOffset(), ip.MoreFragments()
	p.Protocol = ip.Protocol()
	return p.Transport >= encap.IPv4HeaderLen && p.Transport <= len(p.Packet)
}

func (p *Parsed) parse6(b []byte) bool {
	if b[0]>>4 != 6 || len(b) < encap.IPv6HeaderLen {
		return false
	}
	switch next := encap.IPv6(b).NextHeader(); next {
	case encap.ProtocolTCP, encap.ProtocolUDP, encap.ProtocolICMPv6:
		p.IP = encap.IP{Packet: b, Transport: encap.IPv6HeaderLen, Protocol: next}
		return true
	}
	var err error
	p.IP, err = encap.ParseIP(b)
	return err == nil
}

// Is6 reports whether p is IPv6. The embedded method would copy all of p first.
func (p *Parsed) Is6() bool { return p.Packet[0]>>4 == 6 }

// HasPorts reports whether p has the fixed part of a TCP or UDP header.
func (p *Parsed) HasPorts() bool {
	size := len(p.Packet) - p.Transport
	switch {
	case p.FragmentOffset != 0:
		return false
	case p.Protocol == encap.ProtocolTCP:
		return size >= encap.TCPHeaderLen && p.Packet[p.Transport+12]>>4 >= encap.TCPHeaderLen/4 // the data offset
	}
	return p.Protocol == encap.ProtocolUDP && size >= encap.UDPHeaderLen
}

// TCP returns the header of a TCP segment that has ports.
func (p *Parsed) TCP() encap.TCP { return p.Packet[p.Transport:] }

// IsSYN reports whether a TCP segment asks for a connection. A SYN-ACK does not.
func (p *Parsed) IsSYN() bool {
	return p.TCP().Flags()&(encap.TCPFlagSYN|encap.TCPFlagACK) == encap.TCPFlagSYN
}

// DataLen returns the bytes of payload of a packet that has ports, including those that p lacks. For the first
// fragment of a UDP datagram they are those of all fragments.
func (p *Parsed) DataLen() int {
	size := encap.IPv4(p.Packet).TotalLen() - p.Transport
	if p.Is6() {
		size = encap.IPv6HeaderLen + int(binary.BigEndian.Uint16(p.Packet[4:])) - p.Transport
	}
	switch {
	case p.Protocol == encap.ProtocolTCP:
		return max(size-p.TCP().HeaderLen(), 0)
	case p.MoreFragments:
		size = encap.UDP(p.Payload()).Length()
	}
	return max(size-encap.UDPHeaderLen, 0)
}

// IsICMP reports whether p is the start of an ICMP message of its own IP version, with a complete header.
func (p *Parsed) IsICMP() bool {
	protocol := encap.ProtocolICMP
	if p.Is6() {
		protocol = encap.ProtocolICMPv6
	}
	return p.Protocol == protocol && p.FragmentOffset == 0 && len(p.Packet) >= p.Transport+ICMPHeaderLen
}

// IsICMPError reports whether p is an ICMP message that quotes a packet.
func (p *Parsed) IsICMPError() bool {
	if !p.IsICMP() {
		return false
	}
	kind := p.Packet[p.Transport]
	if p.Is6() {
		return kind < firstICMPv6Info
	}
	return kind == ICMPUnreachable || kind == icmpTimeExceeded || kind == icmpParameterProblem
}

// IsUnreachable reports whether an ICMP error means that the destination cannot be reached. "Fragmentation needed"
// does not.
func (p *Parsed) IsUnreachable() bool {
	const unreachable6, codeFragmentation = 1, 4
	kind, code := p.Packet[p.Transport], p.Packet[p.Transport+1]
	if p.Is6() {
		return kind == unreachable6
	}
	return kind == ICMPUnreachable && code != codeFragmentation
}

// Quoted returns the TCP or UDP packet that an ICMP error quotes. It has a key, but may end after its ports.
func (p *Parsed) Quoted() (q Parsed, ok bool) {
	q, ok = p.QuotedIP()
	return q, ok && q.startsWithPorts()
}

// QuotedIP is like Quoted for a packet of any protocol. It may end after its IP header.
func (p *Parsed) QuotedIP() (q Parsed, ok bool) {
	ok = p.IsICMPError() && q.Parse(p.Payload()[ICMPHeaderLen:]) && q.Is6() == p.Is6()
	return q, ok
}

// startsWithPorts is like HasPorts, but needs nothing of the header after them.
func (p *Parsed) startsWithPorts() bool {
	isTransport := p.Protocol == encap.ProtocolTCP || p.Protocol == encap.ProtocolUDP
	return isTransport && p.FragmentOffset == 0 && len(p.Packet) >= p.Transport+4
}
