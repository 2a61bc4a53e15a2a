package gateway

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
)

// createLease returns the lease of a name once it has an address on each of some networks. If the name exists, as after
// a timeout, it waits for that lease. s is the holder's session, or nil.
func (g *Gateway) createLease(ctx context.Context, name string, by holder, networks []model.Network, s *session) (*lease, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*storeTimeout)
	defer cancel()
	want, shared := model.Lease{Name: name}, []model.Network(nil)
	want.Data, _ = json.Marshal(by) // it has only plain fields
	for _, n := range networks {
		if n.Ingress {
			want.Ingress = true
			continue
		}
		want.Networks = append(want.Networks, n.ID)
		if s != nil && by.isGuest() {
			shared = append(shared, n)
		}
	}
	if g.registry.leaseByName(name) == nil {
		done, err := g.addresses.reserve(ctx, s, name, shared)
		if err != nil {
			return nil, err
		}
		defer done()
		if err := g.storeLease(ctx, want); err != nil {
			return nil, err
		}
	}
	var l *lease
	if err := g.registry.waitFor(ctx, func() bool { l = g.registry.leaseByName(name); return l != nil && l.Addrs != nil }); err != nil {
		return nil, err
	}
	if err := g.addresses.confirm(l, shared); err != nil {
		g.removeLease(ctx, l.ID)
		return nil, err
	}
	return l, nil
}

// storeLease asks raft for a lease. If a subnet is full, it frees the addresses of dead sidecars for the next attempt.
func (g *Gateway) storeLease(ctx context.Context, want model.Lease) error {
	_, err := g.cfg.Swarm.CreateLease(ctx, want)
	if cerrdefs.IsAlreadyExists(err) {
		return nil
	}
	if full, ok := errors.AsType[model.FullError](err); ok {
		for _, l := range g.registry.allLeases() {
			if rec := g.registry.guest(l.Guest); l.Addrs[full.NetworkID].IsValid() && rec != nil && rec.Sidecar {
				g.evict(ctx, l)
			}
		}
	}
	return err
}

// evict removes a lease if its guest is idle, and reports whether the lease is gone.
func (g *Gateway) evict(ctx context.Context, l *lease) bool {
	isIdle := func() bool { rec := g.registry.guest(l.Guest); return rec == nil || g.isIdle(rec) }
	// The first check only saves the barrier's write. The second decides: the guest may be at another manager by now.
	if isIdle() && g.catchUp(ctx) == nil && isIdle() && g.registry.leaseByID(l.ID) != nil {
		g.log.Info("releasing an address of a disconnected guest: a new one needs it", "lease", l.Name)
		g.removeLease(ctx, l.ID)
	}
	return g.registry.leaseByID(l.ID) == nil
}

// removeLease releases addresses. If that fails, upkeep or the guest's next hello tries again.
func (g *Gateway) removeLease(ctx context.Context, id string) {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	err := g.cfg.Swarm.RemoveLease(ctx, id)
	if err == nil {
		err = g.registry.waitFor(ctx, func() bool { return g.registry.leaseByID(id) == nil })
	}
	if err != nil {
		g.log.Debug("addresses are not released yet", "lease", id, "error", err)
	}
}

// leasesOfGuest returns the leases of a guest's endpoints, replacements and instances.
func (g *Gateway) leasesOfGuest(id string) []*lease {
	return slices.DeleteFunc(g.registry.allLeases(), func(l *lease) bool { return l.Guest != id })
}

// releaseUnused releases the addresses of the guest's endpoints, except those with the keys in its hello.
func (s *session) releaseUnused(keep []string) {
	for _, l := range s.g.registry.leasesOf(s.guestID) {
		// The guest gives up on a slow manager, and may have new endpoints at another one by now.
		if !slices.Contains(keep, l.Endpoint) && time.Since(s.since) < 2*storeTimeout && s.g.cfg.Swarm.HasLeader() {
			s.g.removeLease(s.ctx, l.ID)
		}
	}
}

// releaseOwn releases a lease that the guest has given up on this link. A manager that was paused reads such a message
// late, when the guest may use the lease at another manager.
func (s *session) releaseOwn(leaseID string) {
	if s.g.catchUp(s.g.ctx) == nil && !s.hasMoved() {
		s.g.removeLease(s.g.ctx, leaseID)
	}
}

// goodbye releases all addresses of a guest that has said goodbye.
func (s *session) goodbye(m *wire.Goodbye) {
	if m.Leave {
		if err := s.g.endGuest(s.g.ctx, s.guestID, "the guest has left"); err != nil {
			s.g.log.Info("cannot record that a guest has left", "guest", s.name, "error", err)
		}
	}
	for _, l := range s.g.leasesOfGuest(s.guestID) {
		s.releaseOwn(l.ID)
	}
}
