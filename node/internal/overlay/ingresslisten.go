package overlay

import (
	"context"
	"net"
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// The first and the longest time between two checks for the ingress network.
const (
	firstIngressDelay = 50 * time.Millisecond
	maxIngressDelay   = 2 * time.Second
)

// ServeOnIngress calls serve with a TCP listener on the node's lb- address on the ingress network, and again
// whenever that network has come back, until ctx ends. serve must return when its listener is closed.
func (m *Membership) ServeOnIngress(ctx context.Context, port uint16, serve func(net.Listener) error) {
	for delay := backoff.New(firstIngressDelay, maxIngressDelay); ; {
		if b, _ := m.IngressBalancer(); b != nil {
			if err := serveOn(ctx, b, port, serve); ctx.Err() == nil {
				m.log.Debug("cannot serve other nodes now", "port", port, "error", err)
			}
		}
		if !delay.Wait(ctx) {
			return
		}
	}
}

func serveOn(ctx context.Context, b *Balancer, port uint16, serve func(net.Listener) error) error {
	ln, err := b.Listen("tcp", port)
	if err != nil {
		return err
	}
	defer ln.Close()
	defer context.AfterFunc(ctx, func() { _ = ln.Close() })()
	return serve(ln)
}

// IngressAddr returns another node's lb- address on the ingress network, and the balancer to connect from.
// b is nil until gossip has announced both.
func (m *Membership) IngressAddr(nodeID string) (b *Balancer, addr netip.Addr) {
	b, snap := m.IngressBalancer()
	if b == nil || snap == nil {
		return nil, addr
	}
	node, known := snap.Identities[nodeID]
	for addr, ep := range snap.Endpoints.All() {
		if known && ep.Kind == directory.LoadBalancer && ep.VTEP == node.VTEP {
			return b, addr
		}
	}
	return nil, addr
}
