package firewall

import (
	"net/netip"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// Refusal returns the TCP reset or ICMP error for the sender of a rejected packet, or nil. b is the start of the
// rejected packet. UDP gets "port unreachable", which every stack reports to its program.
func Refusal(b []byte) []byte {
	var p flowtrack.Parsed
	if !p.Parse(b) {
		return nil
	}
	why := encap.AdminProhibited
	switch {
	case isSegment(&p):
		tcp, from, to := segmentOf(&p)
		if tcp.Flags()&encap.TCPFlagACK == 0 { // RFC 9293 §3.10.7.1
			return encap.NewTCPSegment(to, from, encap.TCPFlagRST|encap.TCPFlagACK, 0, tcp.Seq()+1, 0)
		}
		return encap.NewTCPSegment(to, from, encap.TCPFlagRST, tcp.Ack(), 0, 0)
	case p.Protocol == encap.ProtocolUDP:
		why = encap.PortUnreachable
	}
	message := make([]byte, encap.MaxFragNeededLen)
	if n := encap.PutUnreachable(message, p.IP, why, p.Dst()); n > 0 {
		return message[:n]
	}
	return nil
}

// Reset returns the reset that replaces an aborted TCP segment at its receiver, or nil if b is not a TCP segment.
func Reset(b []byte) []byte {
	var p flowtrack.Parsed
	if !p.Parse(b) || !isSegment(&p) {
		return nil
	}
	tcp, from, to := segmentOf(&p)
	return encap.NewTCPSegment(from, to, encap.TCPFlagRST, tcp.Seq(), 0, 0)
}

// Probe returns a packet that makes the local end of a TCP connection send a segment. TCP answers an ACK outside its
// window with an ACK that has the right numbers (RFC 9293 §3.10.7.4), or with a reset. gVisor ignores a probe that
// happens to be inside the window, so the next attempt uses the opposite sequence number.
func Probe(local, remote netip.AddrPort, attempt int) []byte {
	return encap.NewTCPSegment(remote, local, encap.TCPFlagACK, uint32(attempt)<<31, 0, 0)
}

func isSegment(p *flowtrack.Parsed) bool { return p.Protocol == encap.ProtocolTCP && p.HasPorts() }

func segmentOf(p *flowtrack.Parsed) (tcp encap.TCP, from, to netip.AddrPort) {
	tcp = p.TCP()
	return tcp, netip.AddrPortFrom(p.Src(), tcp.SrcPort()), netip.AddrPortFrom(p.Dst(), tcp.DstPort())
}
