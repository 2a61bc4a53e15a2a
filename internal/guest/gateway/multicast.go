package gateway

import (
	"net/netip"

	"github.com/ovnd/ovnd/internal/guest/wire"
)

// A groupMember passes packets from the switch to an endpoint that takes multicast and broadcast.
type groupMember struct {
	*session
	addr netip.Addr
}

// deliver is like [session.toGuest].
func (m groupMember) deliver(frame []byte, packets int) {
	if _, dst := wire.Addrs(frame); dst == m.addr {
		m.toGuest(frame, packets)
		return
	}
	wire.WrapCopy(frame, m.addr, func(frame []byte) { m.toGuest(frame, 1) })
}

// Enqueue implements [dataplane.BatchReceiver].
func (m groupMember) Enqueue(frame []byte, packets int) (flush bool) {
	if _, dst := wire.Addrs(frame); dst == m.addr {
		return m.session.Enqueue(frame, packets)
	}
	wire.WrapCopy(frame, m.addr, func(frame []byte) { flush = m.session.Enqueue(frame, 1) || flush })
	return flush
}
