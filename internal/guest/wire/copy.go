package wire

import (
	"net/netip"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
)

// The manager makes a copy of a multicast or broadcast packet for each endpoint of a guest, because rules and faults
// may differ between them. An outer header (IP in IP, RFC 2003) names the endpoint. Its source is 0.0.0.0, from which
// no endpoint can send.
const protocolIPIP = 4

// WrapCopy calls send with a frame for each wire packet of a multicast or broadcast super-packet for the endpoint at
// the address to. send must not keep the frame.
func WrapCopy(frame []byte, to netip.Addr, send func(frame []byte)) {
	const innerAt = pkt.MetaLen + encap.IPv4HeaderLen
	ip, err := encap.ParseIP(frame[pkt.MetaLen:])
	if err != nil {
		return // the switch has parsed it
	}
	plan, _ := pkt.NewPlan(pkt.ParseMeta(frame), ip)
	buf := buffers.Get().(*[bufferLen]byte)
	defer buffers.Put(buf)
	pkt.Meta{}.Put(buf[:])
	for i := range plan.Count() {
		n := plan.Put(buf[innerAt:], nil, 0, i, i+1)
		encap.PutIPv4(buf[pkt.MetaLen:], netip.IPv4Unspecified(), to, protocolIPIP, n)
		send(buf[:innerAt+n])
	}
}

// UnwrapCopy returns the packet of [WrapCopy] as a frame, in place. ok is false for other frames of [Config.Deliver].
func UnwrapCopy(frame []byte) (inner []byte, ok bool) {
	outer := encap.IPv4(frame[pkt.MetaLen:])
	if outer.Protocol() != protocolIPIP || !outer.Src().IsUnspecified() {
		return nil, false
	}
	inner = frame[outer.HeaderLen():]
	pkt.Meta{}.Put(inner)
	return inner, true
}
