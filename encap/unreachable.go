package encap

import "net/netip"

// An Unreachable is the reason why a packet did not arrive: the code of an ICMP
// destination unreachable message (RFC 792, RFC 1812 §5.2.7.1).
type Unreachable uint8

// The reasons that ovnd uses.
const (
	NetUnreachable  Unreachable = 0
	HostUnreachable Unreachable = 1
	PortUnreachable Unreachable = 3
	AdminProhibited Unreachable = 13
)

const (
	icmpv6Unreachable  = 1
	icmpv6TimeExceeded = 3
)

// code6 returns the code of ICMPv6 (RFC 4443 §3.1).
func (u Unreachable) code6() byte {
	switch u {
	case NetUnreachable:
		return 0 // no route to destination
	case PortUnreachable:
		return 4
	case AdminProhibited:
		return 1
	default:
		return 3 // address unreachable
	}
}

// PutUnreachable writes to dst the ICMP error "destination unreachable" for the sender
// of orig, in orig's IP version. src is the source address of the error. It quotes as
// much of orig as dst and [MaxFragNeededLen] or [MaxPacketTooBigLen] allow. It returns
// the size of the error, or 0 if no error may be sent, see [PutFragNeeded].
func PutUnreachable(dst []byte, orig IP, why Unreachable, src netip.Addr) (n int) {
	if orig.Is6() {
		return putError(dst, orig, icmpv6Unreachable, why.code6(), 0, src)
	}
	return putError(dst, orig, icmpUnreachable, byte(why), 0, src)
}

// PutTimeExceeded is [PutUnreachable] for the error "time exceeded in transit" (RFC 792, RFC 4443 §3.3).
func PutTimeExceeded(dst []byte, orig IP, src netip.Addr) (n int) {
	if orig.Is6() {
		return putError(dst, orig, icmpv6TimeExceeded, 0, 0, src)
	}
	return putError(dst, orig, icmpTimeExceeded, 0, 0, src)
}
