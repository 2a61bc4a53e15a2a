package firewall

import (
	"encoding/binary"
	"net/netip"

	"github.com/ovnd/ovnd/encap"
)

// Types of ICMP messages (RFC 792).
const (
	icmpEchoReply        = 0
	icmpUnreachable      = 3
	icmpEcho             = 8
	icmpTimeExceeded     = 11
	icmpParameterProblem = 12

	icmpHeaderLen = 8
)

// A key identifies a flow. It has no padding, so a map hashes it in one piece.
type key struct {
	local, remote         [4]byte
	localPort, remotePort uint16
	protocol              uint16
	echoID                uint16
}

func keyOf(f Flow) key {
	return key{
		local: f.Local.Addr().As4(), remote: f.Remote.Addr().As4(),
		localPort: f.Local.Port(), remotePort: f.Remote.Port(), protocol: uint16(f.Protocol),
	}
}

func (k key) isTCP() bool { return uint8(k.protocol) == encap.ProtocolTCP }

func (k key) flow(inbound bool) Flow {
	return Flow{
		Protocol: uint8(k.protocol), Inbound: inbound,
		Local:  netip.AddrPortFrom(netip.AddrFrom4(k.local), k.localPort),
		Remote: netip.AddrPortFrom(netip.AddrFrom4(k.remote), k.remotePort),
	}
}

// A role is what a packet can mean for its flow.
type role uint8

const (
	roleInvalid   role = iota
	roleSYN            // opens a TCP connection
	roleSegment        // belongs to a TCP connection
	roleReset          // ends a TCP connection
	roleDatagram       // opens a flow, or belongs to one
	roleEcho           // opens a flow, or belongs to one that its sender has opened
	roleEchoReply      // belongs to a flow that its receiver has opened
	roleICMPError
	roleFragment // follows a first fragment
)

// A packet is what a filter reads of an IP packet.
type packet struct {
	key     key
	role    role
	inbound bool // it goes to the port
	fin     bool
}

// parse reads the headers at the start of b. The end of the packet may be missing.
func (p *packet) parse(b []byte, inbound bool) {
	if len(b) < encap.IPv4HeaderLen || b[0]>>4 != 4 {
		return
	}
	ip := encap.IPv4(b)
	if ip.HeaderLen() < encap.IPv4HeaderLen || ip.HeaderLen() > len(b) {
		return
	}
	p.inbound = inbound
	p.key = key{local: [4]byte(b[12:]), remote: [4]byte(b[16:]), protocol: uint16(ip.Protocol())}
	switch offset := ip.FragmentOffset(); {
	case offset == 0:
		p.role = p.parseTransport(b[ip.HeaderLen():max(ip.HeaderLen(), min(len(b), ip.TotalLen()))])
	case ip.Protocol() != encap.ProtocolTCP || offset >= encap.TCPHeaderLen: // else it could overwrite the flags (RFC 1858)
		p.role = roleFragment
	}
	if inbound {
		k := &p.key
		k.local, k.remote = k.remote, k.local
		k.localPort, k.remotePort = k.remotePort, k.localPort
	}
}

// parseTransport reads a transport header as if the local end had sent it.
func (p *packet) parseTransport(b []byte) role {
	switch uint8(p.key.protocol) {
	case encap.ProtocolTCP:
		if len(b) < encap.TCPHeaderLen {
			return roleInvalid
		}
		tcp := encap.TCP(b)
		p.key.localPort, p.key.remotePort = tcp.SrcPort(), tcp.DstPort()
		p.fin = tcp.Flags()&encap.TCPFlagFIN != 0
		return roleOfSegment(tcp.Flags())
	case encap.ProtocolUDP:
		if len(b) < encap.UDPHeaderLen {
			return roleInvalid
		}
		p.key.localPort, p.key.remotePort = encap.UDP(b).SrcPort(), encap.UDP(b).DstPort()
	case encap.ProtocolICMP:
		return p.parseICMP(b)
	}
	return roleDatagram
}

func roleOfSegment(flags uint16) role {
	switch {
	case flags&(encap.TCPFlagSYN|encap.TCPFlagACK) == encap.TCPFlagSYN:
		return roleSYN
	case flags&encap.TCPFlagRST != 0:
		return roleReset
	}
	return roleSegment
}

func (p *packet) parseICMP(b []byte) role {
	if len(b) < icmpHeaderLen {
		return roleInvalid
	}
	switch b[0] {
	case icmpUnreachable, icmpTimeExceeded, icmpParameterProblem:
		return roleICMPError
	case icmpEcho:
		p.key.echoID = binary.BigEndian.Uint16(b[4:])
		return roleEcho
	case icmpEchoReply:
		p.key.echoID = binary.BigEndian.Uint16(b[4:])
		return roleEchoReply
	}
	return roleEcho // another request, such as a timestamp or a redirect
}

// belongsTo reports whether p continues the flow e. Each SYN is decided anew, because the address may
// have another owner now.
func (p *packet) belongsTo(e entry) bool {
	switch p.role {
	case roleSYN:
		return false
	case roleEcho:
		return e.has(inbound) == p.inbound
	case roleEchoReply:
		return e.has(inbound) != p.inbound
	}
	return true
}

// marks returns the state that p adds to its flow.
func (p *packet) marks() state {
	seen, fin := seenOut, finOut
	if p.inbound {
		seen, fin = seenIn, finIn
	}
	switch {
	case p.role == roleReset:
		return seen | finIn | finOut
	case p.fin:
		return seen | fin
	}
	return seen
}

// firstState returns the state of a flow whose first known packet is p.
func (p *packet) firstState(flow Flow) state {
	if p.role == roleSegment {
		return openedBy(flow) | p.marks() | guessed
	}
	return openedBy(flow) | p.marks()
}
