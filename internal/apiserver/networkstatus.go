package apiserver

import (
	"cmp"
	"context"
	"math"
	"net/netip"
	"time"

	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// statusTimeout limits the wait for the leader's count of addresses.
const statusTimeout = 2 * time.Second

// status returns a network's Status of API 1.52. For a network of the swarm only managers have one, as in Docker.
func (a *networkAPI) status(ctx context.Context, n network.Network, snap *directory.Snapshot) *network.Status {
	if n.Scope == "local" {
		return localStatus(n.IPAM, snap)
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	status, _ := a.backend.NetworkStatus(ctx, n.ID) // a worker, or a manager without a leader, still shows the rest
	return status
}

// localStatus counts the addresses of one of the node's own networks. snap is nil while it has no endpoint.
func localStatus(ipam network.IPAM, snap *directory.Snapshot) *network.Status {
	subnets := make(network.SubnetStatuses)
	for _, c := range ipam.Config {
		if !c.Subnet.IsValid() {
			continue
		}
		broadcast, _ := directory.Subnet{Prefix: c.Subnet}.Broadcast()
		used := map[netip.Addr]bool{c.Subnet.Masked().Addr(): true, c.Gateway: true, broadcast: true}
		for _, addr := range c.AuxAddress {
			used[addr] = true
		}
		if snap != nil {
			for addr := range snap.Endpoints.All() {
				used[addr] = true
			}
		}
		pool := cmp.Or(c.IPRange, c.Subnet)
		subnets[c.Subnet] = network.SubnetStatus{IPsInUse: countIn(c.Subnet, used), DynamicIPsAvailable: freeIn(pool, used)}
	}
	return &network.Status{IPAM: network.IPAMStatus{Subnets: subnets}}
}

func countIn(p netip.Prefix, addrs map[netip.Addr]bool) (count uint64) {
	for addr := range addrs {
		if p.Contains(addr) {
			count++
		}
	}
	return count
}

// freeIn returns the number of unused addresses of a prefix, or the largest number if there are more.
func freeIn(p netip.Prefix, used map[netip.Addr]bool) uint64 {
	bits, count := p.Addr().BitLen()-p.Bits(), countIn(p, used)
	if bits > 64 || bits == 64 && count == 0 {
		return math.MaxUint64
	}
	return 1<<bits - count // with 64 bits it wraps around to the right number
}
