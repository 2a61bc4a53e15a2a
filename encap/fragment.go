package encap

import (
	"encoding/binary"
	"iter"
)

// Fragments splits p into fragments of at most mtu bytes, as a router does (RFC 791 §3.2), without
// looking at DF. It writes each one to buf, which needs mtu bytes. Options stay in the first
// fragment only. mtu must be at least [MinMTU4].
func (p IPv4) Fragments(buf []byte, mtu int) iter.Seq[IPv4] {
	return func(yield func(IPv4) bool) {
		header, payload, offset := p[:p.HeaderLen()], p.Payload(), p.FragmentOffset()
		for len(payload) > 0 {
			n, flags := len(payload), p.fragment()&ipv4MoreFragments
			if room := mtu - len(header); n > room {
				n, flags = room&^7, ipv4MoreFragments
			}
			f := IPv4(append(append(buf[:0], header...), payload[:n]...))
			f[0] = 4<<4 | byte(len(header)/4)
			f.SetTotalLen(len(f))
			binary.BigEndian.PutUint16(f[6:], flags|uint16(offset/8)&ipv4OffsetMask)
			f.UpdateChecksum()
			if !yield(f) {
				return
			}
			header, payload, offset = header[:IPv4HeaderLen], payload[n:], offset+n
		}
	}
}
