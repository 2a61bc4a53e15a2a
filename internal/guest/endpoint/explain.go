package endpoint

import (
	"context"
	"net/netip"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/host/neterr"
)

// An Explainer is a [Host] or a [Port] that knows the rules of its network.
type Explainer interface {
	// Explain names the rule that refuses flows to an address, or returns "". protocol is the number in the IP header.
	Explain(ctx context.Context, protocol uint8, to netip.AddrPort) string
}

// Explain implements [Explainer].
func (h *host) Explain(ctx context.Context, protocol uint8, to netip.AddrPort) string {
	if e, ok := h.port.(Explainer); ok {
		return e.Explain(ctx, protocol, to)
	}
	return ""
}

// Denial returns the error for a flow that rules refuse, or nil. network is "tcp", "udp" or "icmp".
func Denial(ctx context.Context, from Host, network string, to netip.AddrPort) error {
	e, ok := from.(Explainer)
	if !ok {
		return nil
	}
	protocol := encap.ProtocolICMP
	switch network {
	case "tcp":
		protocol = encap.ProtocolTCP
	case "udp":
		protocol = encap.ProtocolUDP
	}
	if rule := e.Explain(ctx, protocol, to); rule != "" {
		return neterr.Denied(rule)
	}
	return nil
}
