package firewall

import (
	"encoding/binary"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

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

// A packet has the facts that a filter needs about an IP packet.
type packet struct {
	key      flowtrack.Key // its Tag is the identifier of an ICMP echo
	role     role
	dir      flowtrack.Direction
	progress flowtrack.Progress
	client   clientAddr // of a SYN
}

// parse reads the headers at the start of b. The end of the packet may be missing.
func (p *packet) parse(b []byte, dir flowtrack.Direction) {
	var ip flowtrack.Parsed
	if !ip.Parse(b) || ip.Is6() {
		return
	}
	p.key.SetPacket(&ip, dir)
	p.dir, p.progress = dir, flowtrack.Sent(dir, 0)
	switch isTCP := p.key.IsTCP(); {
	case ip.FragmentOffset != 0:
		if !isTCP || ip.FragmentOffset >= encap.TCPHeaderLen { // else it could overwrite the flags (RFC 1858)
			p.role = roleFragment
		}
	case ip.Protocol == encap.ProtocolICMP:
		p.role = p.parseICMP(&ip)
	case !isTCP && ip.Protocol != encap.ProtocolUDP:
		p.role = roleDatagram
	case !ip.HasPorts():
	case isTCP:
		p.role, p.progress = roleOfSegment(&ip), flowtrack.Sent(dir, ip.TCP().Flags())
		if p.role == roleSYN {
			p.client = clientOf(ip.TCP())
		}
	default:
		p.role = roleDatagram
	}
}

func roleOfSegment(ip *flowtrack.Parsed) role {
	switch {
	case ip.IsSYN():
		return roleSYN
	case ip.TCP().Flags()&encap.TCPFlagRST != 0:
		return roleReset
	}
	return roleSegment
}

func (p *packet) parseICMP(ip *flowtrack.Parsed) role {
	switch {
	case !ip.IsICMP():
		return roleInvalid
	case ip.IsICMPError():
		return roleICMPError
	}
	switch message := ip.Payload(); message[0] {
	case flowtrack.ICMPEcho:
		p.key.Tag = binary.BigEndian.Uint16(message[4:])
	case flowtrack.ICMPEchoReply:
		p.key.Tag = binary.BigEndian.Uint16(message[4:])
		return roleEchoReply
	}
	return roleEcho // or another request, such as a timestamp or a redirect
}

// belongsTo reports whether p continues the flow e. The rules decide about each SYN again, because the address may
// have another owner now.
func (p *packet) belongsTo(e entry) bool {
	switch p.role {
	case roleSYN:
		return false
	case roleEcho:
		return e.opener == p.dir.Sender()
	case roleEchoReply:
		return e.opener != p.dir.Sender()
	}
	return true
}
