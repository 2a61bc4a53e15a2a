package netstack

import (
	"context"
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/netstack/stacklink"
)

// Addr returns the balancer's own address.
func (b *Balancer) Addr() netip.Addr { return b.cfg.Addr.Addr() }

// Ping sends an echo request of size bytes, IP header included, from the balancer's own
// address, and returns the time until the answer.
func (b *Balancer) Ping(ctx context.Context, to netip.Addr, size int) (time.Duration, error) {
	return stacklink.Ping(ctx, b.stack, b.cfg.Addr.Addr(), to, size)
}

// Ping sends an echo request of size bytes, IP header included, from the endpoint's
// address, and returns the time until the answer.
func (h *Host) Ping(ctx context.Context, to netip.Addr, size int) (time.Duration, error) {
	return stacklink.Ping(ctx, h.e.stack, h.addr, to, size)
}
