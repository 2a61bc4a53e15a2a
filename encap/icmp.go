package encap

import (
	"encoding/binary"
	"net/netip"
)

// MaxFragNeededLen and MaxPacketTooBigLen are the largest packets that [PutFragNeeded]
// and [PutPacketTooBig] write, in bytes. Every host must be able to receive them (RFC
// 1812 §4.3.2.3, RFC 4443 §3.2).
const (
	MaxFragNeededLen   = 576
	MaxPacketTooBigLen = MinMTU6
)

const (
	icmpHeaderLen = 8

	icmpUnreachable    = 3
	icmpSourceQuench   = 4
	icmpRedirect       = 5
	icmpTimeExceeded   = 11
	icmpParameter      = 12
	icmpCodeFragNeeded = 4

	icmpv6PacketTooBig = 2
	icmpv6FirstInfo    = 128 // types below it are errors (RFC 4443 §2.1)
	icmpv6Redirect     = 137
	icmpPrecedenceTOS  = 0xc0 // internetwork control (RFC 1812 §4.3.2.5)
)

// PutFragNeeded writes to dst the ICMP error "fragmentation needed" (RFC 792) for the
// sender of orig, with an MTU (RFC 1191 §4). It quotes as much of orig as
// [MaxFragNeededLen] and dst allow. src is the source address of the error. It returns
// the size of the error. It does not check orig's DF flag.
//
// It returns 0 if no error may be sent (RFC 1122 §3.2.2, RFC 1812 §4.3.2.7). That is
// the case for an ICMP error, a packet to or from a multicast, broadcast, loopback or
// unspecified address, and a fragment that is not the first. It also returns 0 if orig
// or src is not IPv4, or if dst has no room for orig's header and eight more bytes.
func PutFragNeeded(dst []byte, orig IP, mtu int, src netip.Addr) (n int) {
	if orig.Is6() || !src.Is4() {
		return 0
	}
	return putError(dst, orig, icmpUnreachable, icmpCodeFragNeeded, min(max(mtu, MinMTU4), MaxMTU), src)
}

// PutPacketTooBig is [PutFragNeeded] for IPv6. It writes the error "packet too big"
// (RFC 4443 §3.2), of at most [MaxPacketTooBigLen] bytes. An mtu below 1280, the
// minimum of IPv6 (RFC 8200 §5), is written as 1280.
//
// It returns 0 in the same cases (RFC 4443 §2.4(e)). The RFC permits this error as an
// answer to a multicast packet, but overlay networks do not carry those.
func PutPacketTooBig(dst []byte, orig IP, mtu int, src netip.Addr) (n int) {
	if !orig.Is6() {
		return 0
	}
	return putError(dst, orig, icmpv6PacketTooBig, 0, min(max(mtu, MinMTU6), MaxMTU), src)
}

// putError writes an error of orig's IP version. mtu ends its header (RFC 1191 §4, RFC 4443 §3.2), and is 0 in errors
// that have none.
func putError(dst []byte, orig IP, kind, code byte, mtu int, src netip.Addr) (n int) {
	if orig.Is6() != src.Is6() || !mayAnswer(orig) {
		return 0
	}
	if orig.Is6() {
		quote := quoted(dst, orig, IPv6HeaderLen, MaxPacketTooBigLen)
		if quote == nil {
			return 0
		}
		length := icmpHeaderLen + len(quote)
		p := PutIPv6(dst, src, orig.Src(), ProtocolICMPv6, defaultTTL, length)
		putErrorMessage(p.Payload(), kind, code, mtu, quote, p.PseudoSum(ProtocolICMPv6, length))
		return len(p)
	}
	quote := quoted(dst, orig, IPv4HeaderLen, MaxFragNeededLen)
	if quote == nil {
		return 0
	}
	p := PutIPv4(dst, src, orig.Src(), ProtocolICMP, icmpHeaderLen+len(quote))
	p[1] = icmpPrecedenceTOS
	p.UpdateChecksum()
	putErrorMessage(p.Payload(), kind, code, mtu, quote, 0)
	return len(p)
}

func putErrorMessage(msg []byte, kind, code byte, mtu int, quote []byte, pseudo Sum) {
	binary.BigEndian.PutUint64(msg, uint64(kind)<<56|uint64(code)<<48|uint64(mtu))
	copy(msg[icmpHeaderLen:], quote)
	binary.BigEndian.PutUint16(msg[2:], Checksum(msg, pseudo))
}

// quoted returns the part of orig that fits into an error in dst: at most limit bytes,
// of which the IP header takes ipHeader. It returns nil if there is no room for orig's
// header and the eight bytes by which the sender identifies the connection.
func quoted(dst []byte, orig IP, ipHeader, limit int) []byte {
	room := min(len(dst), limit) - ipHeader - icmpHeaderLen
	if room < min(orig.Transport+8, len(orig.Packet)) {
		return nil
	}
	return orig.Packet[:min(room, len(orig.Packet))]
}

// mayAnswer reports whether an ICMP error about p may be sent to its source.
func mayAnswer(p IP) bool {
	if p.FragmentOffset != 0 || isICMPError(p) {
		return false
	}
	for _, a := range [...]netip.Addr{p.Src(), p.Dst()} {
		if a.IsUnspecified() || a.IsMulticast() || a.IsLoopback() || a == limitedBroadcast {
			return false
		}
	}
	return true
}

var limitedBroadcast = netip.AddrFrom4([4]byte{255, 255, 255, 255})

// isICMPError reports whether p is an ICMP error or a redirect, or is too short to
// tell.
func isICMPError(p IP) bool {
	if p.Protocol != ProtocolICMP && p.Protocol != ProtocolICMPv6 {
		return false
	}
	msg := p.Payload()
	if len(msg) == 0 {
		return true
	}
	if p.Is6() {
		return msg[0] < icmpv6FirstInfo || msg[0] == icmpv6Redirect
	}
	switch msg[0] {
	case icmpUnreachable, icmpSourceQuench, icmpRedirect, icmpTimeExceeded, icmpParameter:
		return true
	}
	return false
}
