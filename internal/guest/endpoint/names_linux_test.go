package endpoint_test

import (
	"context"
	"log/slog"
	"net/netip"
	"testing"

	"github.com/ovnd/ovnd/internal/guest/endpoint"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/netstack"
)

// fastNetworks are the client's networks as a node has them: with netstack's hosts, and a balancer
// that owns the VIPs.
type fastNetworks struct {
	w     *world
	hosts map[string]endpoint.Host
}

func (n fastNetworks) Snapshots(ctx context.Context) ([]*directory.Snapshot, error) {
	return n.w.Networks(ctx, order)
}

func (n fastNetworks) Host(_ context.Context, id string) (endpoint.Host, error) {
	return n.hosts[id], nil
}

func (fastNetworks) IsDefault() bool { return false }

// A fastHost is a host without rules.
type fastHost struct{ *netstack.Host }

func (fastHost) Explain(context.Context, uint8, netip.AddrPort) string { return "" }

func TestNamesWithFastPath(t *testing.T) {
	t.Parallel()
	w := namedWorld(t)
	networks := fastNetworks{w, make(map[string]endpoint.Host)}
	for _, id := range order {
		p := w.attach(id)
		host := must(netstack.NewHost(netstack.HostConfig{Addr: p.Addr(), MTU: mtu, Send: p.Send}))
		p.SetDeliver(host.Deliver)
		go host.Run(t.Context())
		networks.hosts[id] = fastHost{host}

		p = w.attach(id)
		balancer := must(netstack.NewBalancer(netstack.BalancerConfig{Name: id, Addr: p.Addr(), MTU: mtu, Send: p.Send, Log: slog.New(slog.DiscardHandler)}))
		p.SetDeliver(balancer.Deliver)
		go balancer.Run(t.Context())
		balancer.Update(w.store.Load(id))
		for vip := range w.store.Load(id).VIPs.All() {
			w.route(vip, p)
		}
	}
	checkMeanings(t, w, networks)
}
