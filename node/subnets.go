package node

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/internal/host/netmon"
	"github.com/ovnd/ovnd/internal/host/subnets"
)

// createInSwarm creates a network of the swarm. A swarm keeps its address pool for good, but a VPN that comes later
// may claim all of that pool. A network without a subnet then gets one from the pool that a new swarm would have.
func (b networkBackend) createInSwarm(ctx context.Context, req network.CreateRequest) (id, warning string, err error) {
	routes, _ := netmon.MachineRoutes() // without them the swarm chooses
	hasSubnet := req.IPAM != nil && len(req.IPAM.Config) > 0
	isRouted := func(pool netip.Prefix) bool { return slices.ContainsFunc(routes, covers(pool)) }
	if hasSubnet || !slices.ContainsFunc(subnets.SwarmPools, isRouted) {
		return b.Cluster.CreateNetwork(ctx, req)
	}
	// A pool that is none of ours is the user's choice, perhaps a range that the company has reserved for swarms.
	info := b.Info(ctx).Cluster
	if info == nil || len(info.DefaultAddrPool) != 1 {
		return b.Cluster.CreateNetwork(ctx, req)
	}
	pool := info.DefaultAddrPool[0]
	if !slices.Contains(subnets.SwarmPools, pool) || !isRouted(pool) {
		return b.Cluster.CreateNetwork(ctx, req)
	}

	b.node.choosingSubnet.Lock()
	defer b.node.choosingSubnet.Unlock()
	subnet := b.subnetBeside(ctx, routes, int(info.SubnetSize))
	if !subnet.IsValid() {
		return b.Cluster.CreateNetwork(ctx, req)
	}
	ipam := network.IPAM{}
	if req.IPAM != nil {
		ipam = *req.IPAM
	}
	ipam.Config, req.IPAM = []network.IPAMConfig{{Subnet: subnet}}, &ipam
	id, warning, err = b.Cluster.CreateNetwork(ctx, req)
	notice := fmt.Sprintf("network %s has subnet %s, because this machine has a route to all of the swarm's address pool %s", req.Name, subnet, pool)
	return id, strings.TrimSpace(warning + "\n" + notice), err
}

// covers returns a function that reports whether a route leads to all addresses of p.
func covers(p netip.Prefix) func(route netip.Prefix) bool {
	return func(route netip.Prefix) bool { return route.Bits() <= p.Bits() && route.Contains(p.Addr()) }
}

// subnetBeside returns a subnet that overlaps no route and no network, or an invalid one.
func (b networkBackend) subnetBeside(ctx context.Context, routes []netip.Prefix, bits int) netip.Prefix {
	pool, hides := subnets.ChoosePool(routes)
	networks, err := b.GetNetworks(ctx)
	if hides || err != nil {
		return netip.Prefix{}
	}
	var used []netip.Prefix
	for i := range networks {
		for _, c := range networks[i].IPAM.Config {
			used = append(used, c.Subnet)
		}
	}
	return subnets.Choose(subnets.Split(subnets.Head(pool), bits), used, nil)
}
