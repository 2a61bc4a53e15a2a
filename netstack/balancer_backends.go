package netstack

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy/balance"
)

// minSilence is the time without an accepted connection after which a backend that
// does not answer counts as unresponsive. A shorter silence is packet loss or a
// slow backend. minSilence is shorter than any dial timeout.
const minSilence = 900 * time.Millisecond

// A backend is one endpoint of a service. It exists until the endpoint leaves the
// service.
type backend struct {
	id        string // the [directory.StableID] of the endpoint
	addr      netip.Addr
	isGuest   bool
	announced atomic.Pointer[directory.Endpoint] // of the latest snapshot
	serving   atomic.Bool                        // accepts connections or drains
	replaced  atomic.Bool                        // it drains, and another backend is ready for UDP

	// The port of the last UDP flow that has left the backend, and the time; guarded by backendSet.mu.
	leftPort portKind
	leftAt   time.Time

	unresponsive atomic.Int64 // skip it until this Unix time in nanoseconds; 0: it answers
	lastAnswer   atomic.Int64 // Unix time in nanoseconds
	roundTrip    atomic.Int64 // smoothed, in nanoseconds; 0: not measured

	connections, failures atomic.Uint64
	active                atomic.Int64
	direct                atomic.Int64 // the part of active that the data plane handles
}

func newBackend(ep *directory.Endpoint) *backend {
	b := &backend{id: directory.StableID(ep.ID), addr: ep.Addr, isGuest: ep.IsGuest()}
	b.announced.Store(ep)
	b.serving.Store(true)
	return b
}

// seesClients reports whether the backend's node applies ovnd.client-address=keep.
func (b *backend) seesClients() bool {
	return b.announced.Load().ClientAddress == directory.ClientAddressKeep
}

// isIn reports whether a snapshot still has the backend's endpoint, on any node.
func (b *backend) isIn(snap *directory.Snapshot) bool {
	ep := snap.Endpoints.At(b.addr)
	return ep != nil && directory.StableID(ep.ID) == b.id
}

// sharesManager reports whether b is a guest of the same manager as another one. backendSet.mu is held.
func (b *backend) sharesManager(guest *backend) bool {
	return b.isGuest && b.announced.Load().VTEP == guest.announced.Load().VTEP
}

// releases reports whether a UDP flow has to move to another backend. A flow that b has answered may have its state there.
func (b *backend) releases(answered bool) bool { return !answered && b.replaced.Load() }

// opened, closed and failed count connections. A connection that reached the backend is
// opened once and closed once; any other has failed.
func (b *backend) opened() { b.connections.Add(1); b.active.Add(1) }
func (b *backend) closed() { b.active.Add(-1) }

// failed counts a connection that the backend refused or, if noAnswer is set, did not
// answer.
func (b *backend) failed(noAnswer bool) {
	b.failures.Add(1)
	if now := time.Now(); noAnswer && now.UnixNano()-b.lastAnswer.Load() >= int64(minSilence) {
		b.markUnresponsive(now)
	}
}

func (b *backend) markUnresponsive(now time.Time) {
	b.unresponsive.Store(now.Add(balance.SkipTime).UnixNano())
}

// answered records that the backend has accepted a connection, and the duration of the
// TCP handshake; 0 if unknown. The round trip is smoothed as in RFC 6298.
func (b *backend) answered(handshake time.Duration) {
	if was := b.roundTrip.Load(); was == 0 {
		b.roundTrip.Store(int64(handshake))
	} else if handshake > 0 {
		b.roundTrip.Store(was + (int64(handshake)-was)/8) // of two simultaneous updates one may be lost
	}
	b.lastAnswer.Store(time.Now().UnixNano())
	if b.unresponsive.Load() != 0 {
		b.unresponsive.Store(0)
	}
}

// A backendTable contains the backends of all services of one network. All methods are
// safe for concurrent use.
type backendTable struct {
	mu      sync.RWMutex
	version uint64
	sets    map[string]*backendSet // by service ID
	vips    map[netip.Addr]*backendSet
}

func newBackendTable() *backendTable {
	return &backendTable{sets: make(map[string]*backendSet), vips: make(map[netip.Addr]*backendSet)}
}

// update copies the services from snap, unless a newer snapshot was applied.
func (t *backendTable) update(snap *directory.Snapshot) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if snap.Version < t.version {
		return
	}
	t.version = snap.Version
	for id, s := range t.sets {
		if _, stays := snap.Services.Get(id); !stays {
			s.update(nil)
			delete(t.sets, id)
		}
	}
	for id, info := range snap.Services.All() {
		s := t.sets[id]
		if s == nil {
			s = &backendSet{id: id, known: make(map[string]*backend), ports: balance.Table[portKind]{Limit: maxRoundRobins}}
			t.sets[id] = s
		}
		s.update(info)
	}
	clear(t.vips)
	for vip, info := range snap.VIPs.All() {
		if s := t.sets[info.ID]; s != nil {
			t.vips[vip] = s
		}
	}
}

// byVIP and byID return nil if the network does not have the service.
func (t *backendTable) byVIP(vip netip.Addr) *backendSet {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.vips[vip]
}

func (t *backendTable) byID(id string) *backendSet {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.sets[id]
}

// update copies the service's backends from info. Nil means that the service was
// removed.
func (s *backendSet) update(info *directory.Service) {
	s.mu.Lock()
	defer s.mu.Unlock()
	before := s.known
	s.info, s.candidates, s.ready, s.known = info, nil, nil, make(map[string]*backend)
	if info != nil {
		s.candidates = info.Candidates()
		s.mode = balance.Mode(s.candidates)
		for _, ep := range s.candidates {
			s.ready = append(s.ready, s.keepLocked(before, ep, false))
		}
		for _, ep := range info.Draining {
			s.keepLocked(before, ep, balance.TakesUDP(info.Backends))
		}
	}
	for id, b := range before {
		if s.known[id] != b {
			b.serving.Store(false)
			s.pastConnections += b.connections.Load()
			s.pastFailures += b.failures.Load()
		}
	}
}

// keepLocked returns the backend for ep. It reuses the previous one if the endpoint's address
// has not changed.
func (s *backendSet) keepLocked(before map[string]*backend, ep *directory.Endpoint, replaced bool) *backend {
	b := before[directory.StableID(ep.ID)]
	if b == nil || b.addr != ep.Addr {
		b = newBackend(ep)
	}
	b.announced.Store(ep)
	b.replaced.Store(replaced)
	s.known[b.id] = b
	return b
}

// at returns the backend with an address, or nil.
func (s *backendSet) at(addr netip.Addr) *backend {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, bk := range s.known {
		if bk.addr == addr {
			return bk
		}
	}
	return nil
}

// ServiceStats are a balancer's counters for one service.
type ServiceStats struct {
	ID, Name string
	VIP      netip.Addr // invalid in mode dnsrr
	Way      directory.Way
	Backends []BackendStats
	// Connections and Failures are sums over all backends, including removed ones.
	Connections, Failures uint64
}

// BackendStats are the counters for one endpoint of a service, since this node first
// saw it.
type BackendStats struct {
	EndpointID, Name string
	Addr             netip.Addr
	Draining         bool          // gets no new connections
	Connections      uint64        // and UDP flows, total
	Active           int           // open connections and flows
	Direct           int           // the part of Active that the data plane handles
	Failures         uint64        // refused or not answered
	RoundTrip        time.Duration // smoothed, of TCP handshakes; 0: not measured
}

// stats returns the counters of all services, sorted by name.
func (t *backendTable) stats() []ServiceStats {
	t.mu.RLock()
	defer t.mu.RUnlock()
	all := make([]ServiceStats, 0, len(t.sets))
	for s := range maps.Values(t.sets) {
		all = append(all, s.stats())
	}
	slices.SortFunc(all, func(a, b ServiceStats) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID))
	})
	return all
}

func (s *backendSet) stats() ServiceStats {
	s.mu.Lock()
	defer s.mu.Unlock()
	st := ServiceStats{ID: s.id, Name: s.info.Name, VIP: s.info.VIP, Way: s.info.Way, Connections: s.pastConnections, Failures: s.pastFailures}
	for _, b := range s.known {
		st.Connections += b.connections.Load()
		st.Failures += b.failures.Load()
		if b.announced.Load().Pending {
			continue // the list would show it as ready
		}
		st.Backends = append(st.Backends, BackendStats{
			EndpointID: b.announced.Load().ID, Name: b.announced.Load().Name, Addr: b.addr,
			Draining:    !slices.Contains(s.ready, b),
			Connections: b.connections.Load(), Active: int(b.active.Load()), Direct: int(b.direct.Load()), Failures: b.failures.Load(),
			RoundTrip: time.Duration(b.roundTrip.Load()),
		})
	}
	slices.SortFunc(st.Backends, func(a, b BackendStats) int { return a.Addr.Compare(b.Addr) })
	return st
}
