package gateway

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/encap"
	hosts "github.com/ovnd/ovnd/internal/guest/endpoint"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// This file lets `ovnd check` connect as an instance. The swarm runs nothing on a guest, so the
// connections start at the instance's proxies, which rules treat like the guest: as the service.

// InstanceNetworks returns the networks of one of this manager's instances, as its invitation limits them.
func (g *Gateway) InstanceNetworks(id string) (hosts.Networks, error) {
	r := g.replacement(id)
	if r == nil || !r.by.Instance {
		return nil, cerrdefs.ErrNotFound.WithMessage("it has just ended")
	}
	var networks instanceNetworks
	for _, name := range r.guest.inv().Networks {
		if i := slices.IndexFunc(r.proxies, func(p *proxy) bool { return p.network.Name == name }); i >= 0 {
			networks = append(networks, instanceHost{r, r.proxies[i]})
		}
	}
	return networks, nil
}

// instanceNetworks implements [hosts.Networks].
type instanceNetworks []instanceHost

var errNetworkGone = cerrdefs.ErrUnavailable.WithMessage("one of its networks is gone")

func (n instanceNetworks) Snapshots(context.Context) ([]*directory.Snapshot, error) {
	snaps := make([]*directory.Snapshot, len(n))
	for i, h := range n {
		if snaps[i] = h.snapshot(); snaps[i] == nil {
			return nil, errNetworkGone
		}
	}
	return snaps, nil
}

func (instanceNetworks) IsDefault() bool { return false }

func (n instanceNetworks) Host(_ context.Context, networkID string) (hosts.Host, error) {
	for _, h := range n {
		if h.proxy.network.ID == networkID {
			return h, h.proxy.openStack()
		}
	}
	return nil, errNetworkGone
}

// An instanceHost is an instance's proxy on one network. It implements [hosts.Host].
type instanceHost struct {
	instance *Replacement
	proxy    *proxy
}

func (h instanceHost) snapshot() *directory.Snapshot {
	return h.instance.g.cfg.Store.Load(h.proxy.network.ID)
}

func (h instanceHost) Addr() netip.Addr { return h.proxy.addr.Addr() }

func (h instanceHost) Ping(ctx context.Context, to netip.Addr, size int) (time.Duration, error) {
	return h.proxy.stack.Load().Ping(ctx, to, size)
}

func (h instanceHost) DialContext(ctx context.Context, network string, to netip.AddrPort) (net.Conn, error) {
	protocol := encap.ProtocolTCP
	if network == "udp" {
		protocol = encap.ProtocolUDP
	}
	to = h.balance(to)
	if h.instance.guest.inv().explain(h.snapshot(), protocol, to) != "" {
		return nil, syscall.ECONNREFUSED
	}
	return h.proxy.stack.Load().DialContext(ctx, network, to)
}

// balance replaces a VIP by one of its tasks, as a guest does.
func (h instanceHost) balance(to netip.AddrPort) netip.AddrPort {
	if snap := h.snapshot(); snap != nil {
		if s := snap.VIPs.At(to.Addr()); s != nil && len(s.Backends) > 0 {
			return netip.AddrPortFrom(s.Backends[0].Addr, to.Port())
		}
	}
	return to
}

func (h instanceHost) Explain(_ context.Context, protocol uint8, to netip.AddrPort) string {
	if why := h.instance.guest.inv().explain(h.snapshot(), protocol, to); why != "" {
		return why
	}
	return h.instance.g.cfg.Networks.Rules().Explain(h.proxy.network.ID, protocol, h.Addr(), to)
}
