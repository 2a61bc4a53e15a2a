//go:build linux

package guesttest

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy/access"
)

// MTU is that of all networks.
const MTU = 1450

// A member is one manager's share of a swarm. It implements gateway.Swarm and gateway.Networks.
type member struct {
	swarm *Swarm
	name  string
	addr  netip.AddrPort
	sw    *dataplane.Switch
	store *directory.Store
	rules *access.Enforcer

	hasWritten atomic.Bool // since its last start

	// The swarm's mutex guards these.
	cutOff, lagging bool
	beforeWrite     func()
	beforeEnrol     func()
	networks        map[string]model.Network // that it has ever acquired
	acquired        map[string]int
}

func (m *member) NodeID() string            { return m.name }
func (m *member) AdvertisedName() string    { return "" }
func (m *member) CheckManager() error       { return nil }
func (m *member) Switch() *dataplane.Switch { return m.sw }

func (m *member) Rules() *access.Enforcer { return m.rules }

// Meter implements gateway.Networks.
func (*member) Meter(string, netip.Addr, *flowlog.Owner) *flowlog.Meter { return nil }

func (m *member) Addrs() (listen, advertise netip.AddrPort, dataPath netip.Addr) {
	return m.addr, m.addr, m.addr.Addr()
}

// locked calls f with the swarm's mutex held.
func (m *member) locked(f func(s *Swarm)) {
	m.swarm.mu.Lock()
	defer m.swarm.mu.Unlock()
	f(m.swarm)
}

func (m *member) HasLeader() (has bool) {
	m.locked(func(*Swarm) { has = !m.cutOff })
	return has
}

func (m *member) Outline() *model.Outline {
	s := m.swarm
	s.mu.Lock()
	defer s.mu.Unlock()
	return &model.Outline{
		Networks: slices.Clone(s.outline.Networks), Services: slices.Clone(s.outline.Services), Managers: slices.Clone(s.outline.Managers),
		HasDockerNodes: s.outline.HasDockerNodes,
	}
}

// FollowStore reports each change after its write has returned, as a follower of raft does.
func (m *member) FollowStore(ctx context.Context, report func(model.StoreChange)) {
	defer context.AfterFunc(ctx, func() { m.locked(func(s *Swarm) { s.changed.Broadcast() }) })()
	change, next := model.StoreChange{Reset: true, Manager: true}, 0
	m.locked(func(s *Swarm) {
		change.Records = slices.Collect(maps.Values(s.records))
		change.Leases = slices.Collect(maps.Values(s.leases))
		next = len(s.log)
	})
	for ; ctx.Err() == nil; next++ {
		report(change)
		m.locked(func(s *Swarm) {
			for ctx.Err() == nil && (m.cutOff || m.lagging || next == len(s.log)) {
				s.changed.Wait()
			}
			if ctx.Err() == nil {
				change = s.log[next]
			}
		})
	}
}

// write calls change with the swarm's mutex held, if the manager has a leader.
func (m *member) write(ctx context.Context, change func(s *Swarm) error) error {
	var before func()
	m.locked(func(*Swarm) { before = m.beforeWrite })
	if before != nil {
		before()
	}
	m.swarm.mu.Lock()
	defer m.swarm.mu.Unlock()
	if m.cutOff || ctx.Err() != nil {
		return cerrdefs.ErrUnavailable
	}
	m.hasWritten.Store(true)
	return change(m.swarm)
}

func (m *member) CreateRecord(ctx context.Context, name string, data []byte) (version uint64, err error) {
	var before func()
	m.locked(func(*Swarm) { before = m.beforeEnrol })
	if before != nil && strings.HasPrefix(name, "ovnd/guest/") {
		before()
	}
	err = m.write(ctx, func(s *Swarm) error {
		if _, ok := s.records[name]; ok {
			return cerrdefs.ErrAlreadyExists
		}
		version = s.putRecordLocked(name, data)
		return nil
	})
	return version, err
}

func (m *member) UpdateRecord(ctx context.Context, r model.Record) (version uint64, err error) {
	err = m.write(ctx, func(s *Swarm) error {
		if s.records[r.ID].Version != r.Version {
			return cerrdefs.ErrConflict
		}
		version = s.putRecordLocked(r.ID, r.Data)
		return nil
	})
	return version, err
}

func (m *member) RemoveRecord(ctx context.Context, id string) error {
	return m.write(ctx, func(s *Swarm) error {
		s.commitLocked(model.StoreChange{Records: []model.Record{s.records[id]}, Removed: true})
		delete(s.records, id)
		return nil
	})
}

func (m *member) CreateLease(ctx context.Context, l model.Lease) (model.Lease, error) {
	err := m.write(ctx, func(s *Swarm) error {
		for _, other := range s.leases {
			if other.Name == l.Name {
				return cerrdefs.ErrAlreadyExists
			}
		}
		l.ID, l.Created = s.newIDLocked(), time.Now()
		l.Addrs = make(map[string]netip.Prefix)
		for _, n := range s.outline.Networks {
			viaIngress := n.Ingress && l.Ingress
			if slices.Contains(l.Networks, n.ID) || viaIngress {
				l.Addrs[n.ID] = s.allocateLocked(n)
			}
		}
		if len(l.Addrs) < len(l.Networks) {
			return cerrdefs.ErrNotFound
		}
		s.leases[l.ID] = l
		s.commitLocked(model.StoreChange{Leases: []model.Lease{l}})
		return nil
	})
	return l, err
}

func (m *member) RemoveLease(ctx context.Context, id string) error {
	return m.write(ctx, func(s *Swarm) error {
		s.removeLeaseLocked(id)
		return nil
	})
}

func snapshotOf(n model.Network) *directory.Snapshot {
	return &directory.Snapshot{ID: n.ID, Name: n.Name, VNI: n.VNI, Subnets: n.Subnets, MTU: MTU, Multicast: n.Labels[directory.LabelMulticast] == "true"}
}

func (m *member) Acquire(n model.Network) (snap *directory.Snapshot, err error) {
	m.sw.SetNetwork(snapshotOf(n))
	m.locked(func(*Swarm) {
		m.networks[n.ID] = n
		m.acquired[n.ID]++
		m.publishLocked(n.ID)
		snap = m.store.Load(n.ID)
	})
	return snap, nil
}

func (m *member) Release(id string) {
	m.locked(func(*Swarm) {
		m.acquired[id]--
		if m.acquired[id] == 0 {
			delete(m.acquired, id)
			m.store.Remove(id)
		}
	})
}

// publishLocked stores a new snapshot of a network, if the manager is on it.
func (m *member) publishLocked(id string) {
	if m.acquired[id] == 0 {
		return
	}
	snap, endpoints := snapshotOf(m.networks[id]), directory.NewBuilder(0)
	for _, ep := range m.swarm.endpoints[id] {
		endpoints.Set(&ep)
	}
	endpoints.Fill(snap)
	m.store.Publish(snap)
}

func (m *member) AddEndpoint(id string, ep directory.Endpoint) error {
	m.swarm.owners.Store(ep.Addr, m)
	m.locked(func(s *Swarm) {
		s.endpoints[id][ep.ID] = ep
		s.gossipLocked(id)
	})
	return nil
}

func (m *member) RemoveEndpoint(id, endpointID string) error {
	m.locked(func(s *Swarm) {
		delete(s.endpoints[id], endpointID)
		s.gossipLocked(id)
	})
	return nil
}
