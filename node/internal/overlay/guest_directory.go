package overlay

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/discovery"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// announceTimeout limits the wait for the manager when a running sandbox gets other names.
const announceTimeout = 5 * time.Second

// errNoLease reports a sandbox whose address the guest does not hold.
var errNoLease = errors.New("its address was released: a guest releases its addresses when it stops or loses access")

// follow copies the manager's directory to the node's until ctx ends.
func (g *guestLeases) follow(ctx context.Context) error {
	for ctx.Err() == nil {
		g.followClient(ctx)
	}
	return nil
}

// followClient copies the directory of the current client, until that changes or ctx ends.
func (g *guestLeases) followClient(ctx context.Context) {
	publish := func(id string) {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.publishLocked(id)
	}
	from := g.client.Load().Store()
	changes, cancel := from.Subscribe()
	defer cancel()
	for _, snap := range slices.Concat(g.store.Networks(), from.Networks()) {
		if !IsLocalNetwork(snap.ID) {
			publish(snap.ID)
		}
	}
	for {
		select {
		case id := <-changes:
			publish(id)
		case <-g.changed:
			return
		case <-ctx.Done():
			return
		}
	}
}

// publishLocked publishes the manager's snapshot of a network, with the guest's own endpoints. A network
// that the manager has withdrawn stays while it is used.
func (g *guestLeases) publishLocked(id string) {
	from, n := g.client.Load().Store().Load(id), g.used[id]
	if from == nil {
		if n == nil {
			g.store.Remove(id)
		}
		return
	}
	g.version++
	snap := *from
	snap.Version = g.version
	snap.Attachable = true // to its guests
	if n != nil {
		snap.MTU, snap.VNI = n.mtu, n.vni
		for addr, l := range n.leases {
			if l.record != nil {
				snap.Endpoints = snap.Endpoints.With(addr, l.record)
			}
		}
	}
	g.store.Publish(&snap)
}

// JoinNetwork implements source.
func (g *guestLeases) JoinNetwork(cfg discovery.NetworkConfig) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	n := g.used[cfg.ID]
	if n == nil {
		return errNoLease
	}
	g.publishLocked(cfg.ID)
	if g.store.Load(cfg.ID) == nil {
		return errNoLease
	}
	n.joined = true
	return nil
}

// LeaveNetwork implements source.
func (g *guestLeases) LeaveNetwork(id string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	n := g.used[id] // a joined network stays there
	n.joined = false
	for _, l := range n.leases {
		l.record = nil
	}
	g.tidyLocked(id, n)
}

// AddEndpoint implements source.
func (g *guestLeases) AddEndpoint(id string, ep directory.Endpoint) error {
	l := g.at(id, ep.Addr)
	if l == nil {
		return errNoLease
	}
	if err := l.endpoint.Err(); err != nil {
		return err
	}
	if ep.Kind == directory.Task {
		ctx, cancel := context.WithTimeout(context.Background(), announceTimeout)
		defer cancel()
		if err := l.rename(ctx, &ep); err != nil {
			return err
		}
	}
	ep.NodeID = GuestName
	g.mu.Lock()
	defer g.mu.Unlock()
	l.record = &ep
	g.publishLocked(id)
	return nil
}

// at returns the lease of an address, or nil.
func (g *guestLeases) at(networkID string, addr netip.Addr) *guestLease {
	g.mu.Lock()
	defer g.mu.Unlock()
	if n := g.used[networkID]; n != nil {
		return n.leases[addr]
	}
	return nil
}

// RemoveEndpoint implements source. The swarm knows the names until the address is released.
func (g *guestLeases) RemoveEndpoint(id, endpointID string) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, l := range g.byID {
		if l.record != nil && l.record.ID == endpointID {
			l.record = nil
			g.publishLocked(id)
		}
	}
	return nil
}

// Applied implements source. No node waits for a guest.
func (g *guestLeases) Applied(string, uint64) {}

// networks returns the networks of the invitation.
func (g *guestLeases) networks(context.Context) ([]network.Inspect, error) {
	snaps := g.client.Load().Store().Networks()
	list := make([]network.Inspect, 0, len(snaps))
	for _, snap := range snaps {
		n := network.Network{
			ID: snap.ID, Name: snap.Name, Created: snap.Created, Scope: "swarm", Driver: "overlay", EnableIPv4: true,
			Internal: snap.Internal, Attachable: true, Options: snap.Options, Labels: snap.Labels, IPAM: network.IPAM{Driver: "default"},
		}
		for _, s := range snap.Subnets {
			n.IPAM.Config = append(n.IPAM.Config, network.IPAMConfig{Subnet: s.Prefix, Gateway: s.Gateway})
		}
		list = append(list, network.Inspect{Network: n})
	}
	return list, nil
}
