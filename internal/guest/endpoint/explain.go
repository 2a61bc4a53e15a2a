package endpoint

import (
	"context"
	"net/netip"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/host/neterr"
)

// Explain implements [Host].
func (h *host) Explain(ctx context.Context, protocol uint8, to netip.AddrPort) string {
	return h.port.Explain(ctx, protocol, to)
}

// Denial returns the error for a flow that rules refuse, or nil. network is "tcp", "udp" or "icmp".
func Denial(ctx context.Context, from Host, network string, to netip.AddrPort) error {
	protocol := encap.ProtocolICMP
	switch network {
	case "tcp":
		protocol = encap.ProtocolTCP
	case "udp":
		protocol = encap.ProtocolUDP
	}
	if rule := from.Explain(ctx, protocol, to); rule != "" {
		return neterr.Denied(rule)
	}
	return nil
}
