package directory

import (
	"iter"
	"maps"
	"net/netip"
	"slices"
)

// A Builder maintains the endpoints of a network and their services from one snapshot
// to the next. Changing an endpoint costs time in proportion to the endpoints of its
// service. A Builder is not safe for concurrent use.
type Builder struct {
	endpoints *Editor[netip.Addr, *Endpoint]
	services  *Editor[string, *Service]
	vips      *Editor[netip.Addr, *Service]

	vteps         map[netip.Addr]int // number of endpoints behind each VTEP
	disabled      map[netip.Addr]*Endpoint
	servicesByVIP map[netip.Addr][]string // IDs of the services that claim a virtual address

	// Changes since the last updateServices:
	changedServices map[string]map[netip.Addr]struct{} // services by ID, with the addresses of changed endpoints
	changedAddrs    []netip.Addr                       // addresses of added and removed endpoints
}

// NewBuilder returns a builder for a network with about n endpoints.
func NewBuilder(n int) *Builder {
	return &Builder{
		endpoints:       NewEditor[netip.Addr, *Endpoint](n),
		services:        NewEditor[string, *Service](0),
		vips:            NewEditor[netip.Addr, *Service](0),
		vteps:           make(map[netip.Addr]int),
		disabled:        make(map[netip.Addr]*Endpoint),
		servicesByVIP:   make(map[netip.Addr][]string),
		changedServices: make(map[string]map[netip.Addr]struct{}),
	}
}

// Get returns the endpoint at an address, nil if there is none.
func (b *Builder) Get(addr netip.Addr) *Endpoint {
	ep, _ := b.endpoints.Get(addr)
	return ep
}

// Set adds an endpoint, or replaces the one at the same address. The caller must not
// change it afterwards.
func (b *Builder) Set(ep *Endpoint) {
	b.uncount(ep.Addr)
	b.endpoints.Set(ep.Addr, ep)
	b.vteps[ep.VTEP]++
	if ep.Disabled {
		b.disabled[ep.Addr] = ep
	}
	b.noteChange(ep)
}

// Delete removes the endpoint at an address, if there is one.
func (b *Builder) Delete(addr netip.Addr) {
	b.uncount(addr)
	b.endpoints.Delete(addr)
}

// uncount removes the endpoint at an address from the counts and indexes, before it is
// replaced or deleted.
func (b *Builder) uncount(addr netip.Addr) {
	b.changedAddrs = append(b.changedAddrs, addr)
	was := b.Get(addr)
	if was == nil {
		return
	}
	b.vteps[was.VTEP]--
	if b.vteps[was.VTEP] == 0 {
		delete(b.vteps, was.VTEP)
	}
	delete(b.disabled, addr)
	b.noteChange(was)
}

func (b *Builder) noteChange(ep *Endpoint) {
	if !ep.serves() {
		return
	}
	addrs := b.changedServices[ep.ServiceID]
	if addrs == nil {
		addrs = make(map[netip.Addr]struct{})
		b.changedServices[ep.ServiceID] = addrs
	}
	addrs[ep.Addr] = struct{}{}
}

// serves reports whether ep belongs to a service. Load balancers do not, nor do tasks
// that wait for a health check.
func (ep *Endpoint) serves() bool {
	return ep.ServiceID != "" && (!ep.Pending || ep.AwaitsListener()) && ep.Kind == Task
}

// VTEPs returns the number of endpoints behind each VTEP. The map is valid until the
// next call of a method.
func (b *Builder) VTEPs() map[netip.Addr]int { return b.vteps }

// Disabled returns the draining endpoints, in no order.
func (b *Builder) Disabled() iter.Seq[*Endpoint] { return maps.Values(b.disabled) }

// Replace sets all endpoints of the network. Endpoints that are equal to the present
// ones count as unchanged.
func (b *Builder) Replace(endpoints map[netip.Addr]*Endpoint) {
	held := b.endpoints.Map()
	for addr := range held.All() {
		if endpoints[addr] == nil {
			b.Delete(addr)
		}
	}
	for addr, ep := range endpoints {
		if was := held.At(addr); was == nil || !was.equal(ep) {
			b.Set(ep)
		}
	}
}

func (ep *Endpoint) equal(o *Endpoint) bool {
	return ep.ID == o.ID && ep.Name == o.Name && ep.SandboxID == o.SandboxID && ep.Addr == o.Addr && ep.MAC == o.MAC &&
		ep.NodeID == o.NodeID && ep.VTEP == o.VTEP && ep.Kind == o.Kind && ep.Owner == o.Owner &&
		ep.ServiceID == o.ServiceID && ep.ServiceName == o.ServiceName && ep.VIP == o.VIP &&
		slices.Equal(ep.Aliases, o.Aliases) && slices.Equal(ep.TaskAliases, o.TaskAliases) && ep.Way == o.Way &&
		ep.Disabled == o.Disabled && slices.Equal(ep.Ports, o.Ports) && ep.Pending == o.Pending &&
		ep.Replaces == o.Replaces && ep.Balance == o.Balance && ep.ClientOnly == o.ClientOnly && ep.Naming == o.Naming && ep.Hostname == o.Hostname &&
		ep.ClientAddress == o.ClientAddress && ep.NamesClients == o.NamesClients && ep.PendingProtocols == o.PendingProtocols &&
		ep.SpecVersion == o.SpecVersion && ep.View.Equal(o.View)
}

// Fill sets a snapshot's endpoints, services and virtual addresses.
func (b *Builder) Fill(snap *Snapshot) {
	b.updateServices()
	snap.Endpoints, snap.Services, snap.VIPs = b.endpoints.Map(), b.services.Map(), b.vips.Map()
}

// updateServices updates the services after changes of endpoints.
func (b *Builder) updateServices() {
	for _, addr := range b.changedAddrs {
		for _, id := range b.servicesByVIP[addr] {
			if b.changedServices[id] == nil {
				b.changedServices[id] = make(map[netip.Addr]struct{})
			}
		}
	}
	contested := make(map[netip.Addr]struct{}, len(b.changedServices))
	for id, addrs := range b.changedServices {
		was, _ := b.services.Get(id)
		now := b.rebuild(id, was, addrs)
		for _, s := range []*Service{was, now} {
			if s != nil && s.claimedVIP.IsValid() {
				contested[s.claimedVIP] = struct{}{}
			}
		}
		b.indexVIPs(id, was, now)
		if now == nil {
			b.services.Delete(id)
		} else {
			b.services.Set(id, now)
		}
	}
	for vip := range contested {
		b.assignVIP(vip)
	}
	clear(b.changedServices)
	b.changedAddrs = b.changedAddrs[:0]
}

// rebuild returns a service after the endpoints at addrs have changed, nil if it has
// none left. was is the previous version, nil if the service is new.
func (b *Builder) rebuild(id string, was *Service, addrs map[netip.Addr]struct{}) *Service {
	s := &Service{ID: id}
	if was != nil {
		untouched := func(list []*Endpoint) []*Endpoint {
			kept := make([]*Endpoint, 0, len(list)+len(addrs))
			for _, ep := range list {
				if _, touched := addrs[ep.Addr]; !touched {
					kept = append(kept, ep)
				}
			}
			return kept
		}
		s.Backends, s.Draining = untouched(was.Backends), untouched(was.Draining)
		if len(was.Starting) > 0 {
			s.Starting = untouched(was.Starting)
		}
		s.takeBackReplaced()
	}
	for addr := range addrs {
		ep := b.Get(addr)
		switch {
		case ep == nil || !ep.serves() || ep.ServiceID != id:
		case ep.Pending:
			s.Starting = append(s.Starting, ep)
		case ep.Disabled:
			s.Draining = append(s.Draining, ep)
		default:
			s.Backends = append(s.Backends, ep)
		}
	}
	if len(s.Backends)+len(s.Draining)+len(s.Starting) == 0 {
		return nil
	}
	s.drainReplaced()
	s.fillIn(b.endpoints)
	return s
}

// indexVIPs records which virtual addresses a service claims.
func (b *Builder) indexVIPs(id string, was, now *Service) {
	before, after := was.namedVIPs(), now.namedVIPs()
	for _, vip := range before {
		if has(after, vip) {
			continue
		}
		ids := slices.DeleteFunc(b.servicesByVIP[vip], func(other string) bool { return other == id })
		b.servicesByVIP[vip] = ids
		if len(ids) == 0 {
			delete(b.servicesByVIP, vip)
		}
	}
	for _, vip := range after {
		if !has(before, vip) {
			b.servicesByVIP[vip] = append(b.servicesByVIP[vip], id)
		}
	}
}

func has(sorted []netip.Addr, vip netip.Addr) bool {
	_, ok := slices.BinarySearchFunc(sorted, vip, netip.Addr.Compare)
	return ok
}

// assignVIP assigns a virtual address to the service with the smallest ID among those
// that claim it.
func (b *Builder) assignVIP(vip netip.Addr) {
	var winner *Service
	for _, id := range b.servicesByVIP[vip] {
		s, _ := b.services.Get(id)
		better := winner == nil || id < winner.ID
		if s.claimedVIP == vip && better {
			winner = s
		}
	}
	for _, id := range b.servicesByVIP[vip] {
		s, _ := b.services.Get(id)
		if s.claimedVIP == vip && (s == winner) != (s.VIP == vip) {
			changed := *s // s may be part of a snapshot
			changed.VIP = netip.Addr{}
			if s == winner {
				changed.VIP, winner = vip, &changed
			}
			b.services.Set(id, &changed)
		}
	}
	if winner == nil {
		b.vips.Delete(vip)
	} else {
		b.vips.Set(vip, winner)
	}
}
