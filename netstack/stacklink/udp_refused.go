package stacklink

import (
	"bytes"
	"net/netip"

	"gvisor.dev/gvisor/pkg/tcpip/header"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/udp/datagram"
)

// RefusedDatagram returns the source and destination of the datagram that the ICMP
// error "port unreachable" quotes. It returns false for any other packet.
func RefusedDatagram(packet []byte) (from, to netip.AddrPort, ok bool) {
	if len(packet) < encap.IPv4HeaderLen || !IsICMP(packet) {
		return from, to, false
	}
	ip, err := encap.ParseIP(packet)
	if err != nil || ip.IsFragment() || len(ip.Payload()) < header.ICMPv4MinimumSize+encap.IPv4HeaderLen {
		return from, to, false
	}
	message, unreachable, port := ip.Payload(), uint8(header.ICMPv4DstUnreachable), uint8(header.ICMPv4PortUnreachable)
	if ip.Is6() {
		unreachable, port = uint8(header.ICMPv6DstUnreachable), uint8(header.ICMPv6PortUnreachable)
	}
	if message[0] != unreachable || message[1] != port {
		return from, to, false
	}
	// The quoted datagram is truncated, so set its length to that of the quote.
	quote := bytes.Clone(message[header.ICMPv4MinimumSize:])
	switch {
	case !ip.Is6():
		encap.IPv4(quote).SetTotalLen(len(quote))
	case len(quote) >= encap.IPv6HeaderLen:
		encap.IPv6(quote).SetPayloadLen(len(quote) - encap.IPv6HeaderLen)
	}
	about, err := encap.ParseIP(quote)
	if err != nil || about.Protocol != encap.ProtocolUDP || len(about.Payload()) < encap.UDPHeaderLen {
		return from, to, false
	}
	udp := encap.UDP(about.Payload())
	return netip.AddrPortFrom(about.Src(), udp.SrcPort()), netip.AddrPortFrom(about.Dst(), udp.DstPort()), true
}

// IsICMP reports whether ICMP of the same IP version follows the IP header.
func IsICMP(packet []byte) bool {
	const protocolAt4, nextAt6 = 9, 6 // bytes into the header
	if packet[0]>>4 == 6 {
		return packet[nextAt6] == encap.ProtocolICMPv6
	}
	return packet[protocolAt4] == encap.ProtocolICMP
}

// Refuse sends the ICMP error "port unreachable" for a datagram from a client to an address of the stack.
func (u *UDP) Refuse(client, local netip.AddrPort) {
	const room = pkt.MetaLen + 2*datagram.Headroom // for two IP headers, ICMP and UDP
	refused := udpRoute{udp: u, ends: ends{client, local}}
	about, _ := encap.ParseIP(refused.frame(&datagram.Queued{Frame: make([]byte, datagram.Headroom)})[pkt.MetaLen:]) // it was just built
	frame := make([]byte, room)
	if n := encap.PutUnreachable(frame[pkt.MetaLen:], about, encap.PortUnreachable, local.Addr()); n > 0 {
		u.link.stats.out.Add(1)
		u.link.send([][]byte{frame[:pkt.MetaLen+n]})
	}
}
