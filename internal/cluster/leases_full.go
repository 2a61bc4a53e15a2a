package cluster

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/model"
)

// fullSubnets has the networks that had no free address at the last count. SwarmKit only logs why it leaves a lease
// without addresses. The zero value is ready, and safe for concurrent use.
type fullSubnets struct {
	networks atomic.Pointer[[]*swarmapi.Network]

	mu      sync.Mutex // held during a count
	counted time.Time
}

// checkRoom returns a [model.FullError] if one of a lease's networks has no free address. A count reads the whole
// swarm, so all leases of one allocationTime share it.
func (g *guestStore) checkRoom(ctx context.Context, l model.Lease) error {
	g.full.mu.Lock()
	defer g.full.mu.Unlock()
	if time.Since(g.full.counted) >= allocationTime {
		networks, _ := onManager(ctx, g.localNode, findFullSubnets) // the lease's own request reports a lost leader
		g.full.networks.Store(&networks)
		g.full.counted = time.Now()
	}
	return g.full.known(l)
}

func findFullSubnets(ctx context.Context, ctl swarmapi.ControlClient) (full []*swarmapi.Network, err error) {
	book, networks, err := readAddresses(ctx, ctl)
	for _, n := range networks {
		if n.IPAM != nil && len(n.IPAM.Configs) > 0 && book.free(n) <= 0 {
			full = append(full, n)
		}
	}
	return full, err
}

// known is like checkRoom, without a new count.
func (f *fullSubnets) known(l model.Lease) error {
	networks := f.networks.Load()
	if networks == nil {
		return nil
	}
	for _, n := range *networks {
		remedy := "remove tasks or guests, or create the network with a larger --subnet"
		if n.Spec.Ingress {
			remedy = `each node, task and sidecar behind a published port takes an address: run fewer of them, or replace the network with "ovnd network create --ingress" and a larger --subnet`
		}
		if n.Spec.Ingress && l.Ingress || slices.Contains(l.Networks, n.ID) {
			cause := fmt.Sprintf("subnet %s of network %s has no free address", n.IPAM.Configs[0].Subnet, n.Spec.Annotations.Name)
			return model.FullError{NetworkID: n.ID, Cause: cause, Remedy: remedy}
		}
	}
	return nil
}
