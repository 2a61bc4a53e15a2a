package netstack

import (
	"net/netip"
	"sync/atomic"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/udp/udpflow"
)

// The switch applies a fault to a proxied flow between its client and the VIP, because the backend does not see
// the client. So it has to know the flow's backend, even before the balancer gets the first packet.

// pinTimeout is how long a pin outlives the last question for it. TCP repeats a segment sooner.
const pinTimeout = udpflow.IdleTimeout

// A pinKey identifies a proxied flow by what its client sees.
type pinKey struct {
	protocol directory.Protocol
	flowKey
}

// A pin is the backend that a proxied flow has, or will try first.
type pin struct {
	udpflow.Activity
	backend atomic.Pointer[backend]
}

// Close implements [udpflow.Flow].
func (*pin) Close() {}

// BackendOf returns the backend of a TCP or UDP flow to a VIP, or the zero address. If opens is set and the
// balancer does not know the flow, it selects the backend now.
func (b *Balancer) BackendOf(protocol uint8, client, vip netip.AddrPort, opens bool) netip.Addr {
	key := pinKey{directory.TCP, flowKey{client, vip}}
	if protocol == encap.ProtocolUDP {
		if f, ok := b.udp.Get(key.flowKey); ok && !f.ended.Load() {
			return f.backend.addr
		}
		key.protocol = directory.UDP
	}
	if p, ok := b.pins.Get(key); ok {
		p.Sent()
		if bk := p.backend.Load(); !opens || bk.serving.Load() {
			return bk.addr
		}
	}
	bk := b.findBackend(key, opens)
	if bk == nil {
		return netip.Addr{}
	}
	// A full table evicts a pin, so only a balancer that has ended fails.
	if p, _, err := b.pins.GetOrOpen(key, func() (*pin, error) { return newPin(bk), nil }); err == nil {
		p.backend.Store(bk)
	}
	return bk.addr
}

func newPin(bk *backend) *pin {
	p := new(pin)
	p.backend.Store(bk)
	return p
}

// findBackend returns the next backend for a flow that opens, and otherwise that of an open connection, or nil.
func (b *Balancer) findBackend(key pinKey, opens bool) (bk *backend) {
	if !opens {
		b.conns.each(func(c *backendConn) bool { return c.client == key.client && c.vip == key.vip }, func(c *backendConn) { bk = c.backend })
	} else if s := b.backends.byVIP(key.vip.Addr()); s != nil {
		bk, _, _ = s.selectFor(key.protocol, key.vip.Port(), key.client.Addr()).next()
	}
	return bk
}

// selectPinned is [backendSet.selectFor] for a proxied flow, which may have a pin.
func (b *Balancer) selectPinned(s *backendSet, key pinKey) *selection {
	a := s.selectFor(key.protocol, key.vip.Port(), key.client.Addr())
	if p, ok := b.pins.Get(key); ok {
		a.first = p.backend.Load()
	}
	return a
}

// repin corrects the pin of a flow, if it has one: its first backend may have refused.
func (b *Balancer) repin(key pinKey, bk *backend) {
	if p, ok := b.pins.Get(key); ok {
		p.backend.Store(bk)
	}
}
