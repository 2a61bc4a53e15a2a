package firewall

import (
	"net/netip"

	"github.com/ovnd/ovnd/encap"
)

// Refusal returns the IP packet that tells the sender of a rejected packet so, or nil. b is as for [Filter.In].
// UDP gets "port unreachable", which every stack reports to its program.
func Refusal(b []byte) []byte {
	ip := encap.IPv4(b)
	why := encap.AdminProhibited
	switch ip.Protocol() {
	case encap.ProtocolTCP:
		tcp, from, to := segmentOf(ip)
		if tcp.Flags()&encap.TCPFlagACK == 0 { // RFC 9293 §3.10.7.1
			return encap.NewTCPSegment(to, from, encap.TCPFlagRST|encap.TCPFlagACK, 0, tcp.Seq()+1, 0)
		}
		return encap.NewTCPSegment(to, from, encap.TCPFlagRST, tcp.Ack(), 0, 0)
	case encap.ProtocolUDP:
		why = encap.PortUnreachable
	}
	orig := encap.IP{Packet: b, Transport: ip.HeaderLen(), Protocol: ip.Protocol()}
	message := make([]byte, encap.MaxFragNeededLen)
	if n := encap.PutUnreachable(message, orig, why, ip.Dst()); n > 0 {
		return message[:n]
	}
	return nil
}

// Reset returns the reset that the receiver of an aborted TCP segment gets in its place.
func Reset(b []byte) []byte {
	tcp, from, to := segmentOf(b)
	return encap.NewTCPSegment(from, to, encap.TCPFlagRST, tcp.Seq(), 0, 0)
}

func segmentOf(ip encap.IPv4) (tcp encap.TCP, from, to netip.AddrPort) {
	tcp = ip.Payload()
	return tcp, netip.AddrPortFrom(ip.Src(), tcp.SrcPort()), netip.AddrPortFrom(ip.Dst(), tcp.DstPort())
}
