//go:build linux

// Package guesttest runs real guests and real gateways in one process, for the tests of both. They
// talk TLS and UDP over loopback, and each manager has a real switch without an underlay: packets do not
// pass between managers. Only raft and gossip are fakes.
//
// A swarm opens no socket before [Swarm.Manager], so [Swarm.OfflineManager] works in a bubble of
// testing/synctest.
package guesttest

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"testing"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// A Swarm is the state that raft and gossip share between managers. It is safe for concurrent use.
type Swarm struct {
	t       testing.TB
	offline sync.Map // of *Manager, by address
	owners  sync.Map // of the *member that has last announced an endpoint, by its netip.Addr

	mu        sync.Mutex
	changed   *sync.Cond // on mu: the log has grown, or a manager may read on
	serial    uint64     // the last ID or version
	log       []model.StoreChange
	records   map[string]model.Record // by ID, which is the name
	leases    map[string]model.Lease  // by ID
	outline   model.Outline
	lastAddr  map[string]netip.Addr                    // by network ID
	endpoints map[string]map[string]directory.Endpoint // by network ID and their own
	members   []*member
}

// NewSwarm returns a swarm with the networks "staging" and "prod", and no manager.
func NewSwarm(t testing.TB) *Swarm {
	s := &Swarm{
		t: t, records: make(map[string]model.Record), leases: make(map[string]model.Lease),
		lastAddr: make(map[string]netip.Addr), endpoints: make(map[string]map[string]directory.Endpoint),
	}
	s.changed = sync.NewCond(&s.mu)
	s.AddNetwork(model.Network{Name: "staging"}, "10.1.0.0/24")
	s.AddNetwork(model.Network{Name: "prod"}, "10.2.0.0/24")
	return s
}

func (s *Swarm) commitLocked(change model.StoreChange) {
	s.log = append(s.log, change)
	s.changed.Broadcast()
}

func (s *Swarm) newIDLocked() string {
	s.serial++
	return fmt.Sprintf("id%023d", s.serial)
}

// Edit changes the networks, services and managers. change must not write to the maps of services.
func (s *Swarm) Edit(change func(*model.Outline)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change(&s.outline)
	s.commitLocked(model.StoreChange{Outline: true})
}

// AddNetwork creates a network, and gives it an ID, a VNI and the subnet.
func (s *Swarm) AddNetwork(n model.Network, subnet string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n.ID = s.newIDLocked()
	n.VNI = encap.VNI(s.serial)
	n.Subnets = []directory.Subnet{{Prefix: netip.MustParsePrefix(subnet)}}
	s.lastAddr[n.ID] = n.Subnets[0].Prefix.Addr()
	s.endpoints[n.ID] = make(map[string]directory.Endpoint)
	s.outline.Networks = append(s.outline.Networks, n)
	s.commitLocked(model.StoreChange{Outline: true})
}

// RemoveNetwork removes a network, and the leases on it.
func (s *Swarm) RemoveNetwork(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	id := s.networkLocked(name).ID
	for _, l := range s.leases {
		if slices.Contains(l.Networks, id) {
			s.removeLeaseLocked(l.ID)
		}
	}
	s.outline.Networks = slices.DeleteFunc(s.outline.Networks, func(n model.Network) bool { return n.ID == id })
	s.commitLocked(model.StoreChange{Outline: true})
}

// Network returns the network with a name.
func (s *Swarm) Network(name string) model.Network {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.networkLocked(name)
}

func (s *Swarm) networkLocked(name string) model.Network {
	i := slices.IndexFunc(s.outline.Networks, func(n model.Network) bool { return n.Name == name })
	return s.outline.Networks[i]
}

// AllocateNext makes an address the next one that a network gives out, as a new leader may.
func (s *Swarm) AllocateNext(network string, addr netip.Addr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastAddr[s.networkLocked(network).ID] = addr.Prev()
}

// allocateLocked returns the address after the last one. It does not notice the end of the subnet.
func (s *Swarm) allocateLocked(n model.Network) netip.Prefix {
	s.lastAddr[n.ID] = s.lastAddr[n.ID].Next()
	return netip.PrefixFrom(s.lastAddr[n.ID], n.Subnets[0].Prefix.Bits())
}

// AddService creates a service without tasks. It gets an ID, and on each network a VIP and the alias
// NAME-alias.
func (s *Swarm) AddService(service model.ServiceOutline, networks ...string) model.ServiceOutline {
	s.mu.Lock()
	defer s.mu.Unlock()
	service.ID = s.newIDLocked()
	service.Networks = make(map[string]model.ServiceNetwork)
	for _, name := range networks {
		n := s.networkLocked(name)
		service.Networks[n.ID] = model.ServiceNetwork{VIP: s.allocateLocked(n).Addr(), Aliases: []string{service.Name + "-alias"}}
	}
	s.outline.Services = append(s.outline.Services, service)
	s.commitLocked(model.StoreChange{Outline: true})
	return service
}

// RemoveService removes a service. Its tasks stay.
func (s *Swarm) RemoveService(name string) {
	s.Edit(func(o *model.Outline) {
		o.Services = slices.DeleteFunc(o.Services, func(service model.ServiceOutline) bool { return service.Name == name })
	})
}

// Announce gossips an endpoint under its name, with a new address, which it returns.
func (s *Swarm) Announce(network string, ep directory.Endpoint) netip.Prefix {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := s.networkLocked(network)
	addr := s.allocateLocked(n)
	ep.ID, ep.Addr = ep.Name, addr.Addr()
	s.endpoints[n.ID][ep.ID] = ep
	s.gossipLocked(n.ID)
	return addr
}

// Withdraw undoes [Swarm.Announce].
func (s *Swarm) Withdraw(network, name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	id := s.networkLocked(network).ID
	delete(s.endpoints[id], name)
	s.gossipLocked(id)
}

// Endpoints returns the endpoints that gossip has on a network, in no order.
func (s *Swarm) Endpoints(network string) []directory.Endpoint {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.endpoints[s.networkLocked(network).ID]))
}

func (s *Swarm) gossipLocked(networkID string) {
	for _, m := range s.members {
		m.publishLocked(networkID)
	}
}

// PutRecord stores a record, as another manager would.
func (s *Swarm) PutRecord(name string, data []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.putRecordLocked(name, data)
}

func (s *Swarm) putRecordLocked(name string, data []byte) (version uint64) {
	s.serial++
	s.records[name] = model.Record{ID: name, Name: name, Version: s.serial, Data: data}
	s.commitLocked(model.StoreChange{Records: []model.Record{s.records[name]}})
	return s.serial
}

// Records returns the records, by name.
func (s *Swarm) Records() map[string]model.Record {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.records)
}

// Leases returns the names of the leases, sorted.
func (s *Swarm) Leases() (names []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.leases {
		names = append(names, l.Name)
	}
	slices.Sort(names)
	return names
}

// RemoveLease removes the lease with a name, as another manager would.
func (s *Swarm) RemoveLease(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for id, l := range s.leases {
		if l.Name == name {
			s.removeLeaseLocked(id)
		}
	}
}

func (s *Swarm) removeLeaseLocked(id string) {
	if l, ok := s.leases[id]; ok {
		delete(s.leases, id)
		s.commitLocked(model.StoreChange{Leases: []model.Lease{l}, Removed: true})
	}
}
