package resolver

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// Prefixes that select the tasks of a service.
const (
	tasksPrefix   = "tasks."   // tasks that accept new connections, as in Docker
	membersPrefix = "members." // also tasks that are starting or unhealthy
)

// indexes contains an index for each network that was needed for a question. The first
// question after a new snapshot derives an index from the previous one. Indexes are
// immutable.
type indexes struct {
	store atomic.Pointer[directory.Store]
	byID  atomic.Pointer[map[string]*index] // updates replace the whole map

	mu sync.Mutex // one writer of byID at a time
}

func newIndexes(store *directory.Store) *indexes {
	x := new(indexes)
	x.store.Store(store)
	x.byID.Store(&map[string]*index{})
	return x
}

// of returns the index of the network's current snapshot, nil if there is none.
func (x *indexes) of(networkID string) *index {
	snap := x.store.Load().Load(networkID)
	if snap == nil {
		return nil
	}
	if ix := (*x.byID.Load())[networkID]; ix != nil && ix.snap == snap {
		return ix
	}
	return x.renew(networkID)
}

// renew indexes the newest snapshot. It removes the indexes of networks that this node
// has left, which limits the table's size.
func (x *indexes) renew(networkID string) *index {
	x.mu.Lock()
	defer x.mu.Unlock()
	snap := x.store.Load().Load(networkID)
	if snap == nil {
		return nil
	}
	old := *x.byID.Load()
	if ix := old[networkID]; ix != nil && ix.snap == snap {
		return ix // another goroutine has renewed it
	}
	next := maps.Clone(old)
	maps.DeleteFunc(next, func(id string, _ *index) bool { return x.store.Load().Load(id) == nil })
	ix := newIndex(snap, old[networkID])
	next[networkID] = ix
	x.byID.Store(&next)
	return ix
}

// An index finds the records of one snapshot by name.
type index struct {
	snap    *directory.Snapshot
	name    string // of the network, in lower case
	records directory.Map[string, *record]
	guests  directory.Map[string, *record] // the names that guests have chosen; see guests.go
	parents func() map[string]bool         // parentDomains, computed when a client first needs it
}

// A record contains the answers for a name. If no task of the name accepts new
// connections, it has no addresses, except with [directory.AliasEarly] or an early [directory.Naming].
type record struct {
	v4, v6 []netip.Addr // sorted, without duplicates

	endpoints []*directory.Endpoint // with the name
	aliased   []*directory.Endpoint // for which the name is ALIAS.SLOT
	services  []*directory.Service  // with the name
	tasks     []*directory.Service  // NAME of tasks.NAME
	members   []*directory.Endpoint // of service NAME of members.NAME
	notReady  []*directory.Endpoint // starting or unhealthy, of services that have the name

	home string // if set, the record is empty because a guest's name belongs to this other network; see homes.go
}

// noRecord is the record of a service without tasks.
var noRecord record

// vacantSlot is the record of a slot without a task.
var vacantSlot record

func (r *record) empty() bool { return len(r.v4)+len(r.v6) == 0 }

// addresses returns the record's addresses of both families. The caller must not change them.
func (r *record) addresses() []netip.Addr { return append(slices.Clip(r.v4), r.v6...) }

// newIndex returns the index of snap. The cost is proportional to the difference
// from old, which may be nil.
func newIndex(snap *directory.Snapshot, old *index) *index {
	ix := &index{snap: snap, name: strings.ToLower(snap.Name)}
	ix.parents = sync.OnceValue(ix.parentDomains)
	if ix.routesOnly() {
		return ix
	}
	if old == nil || old.routesOnly() {
		old = &index{snap: new(directory.Snapshot)}
	}
	c := changes{removed: make(map[any]struct{}), records: make(additions), guests: make(additions)}
	for addr := range snap.Endpoints.Changes(&old.snap.Endpoints, same) {
		c.endpoint(old.snap.Endpoints.At(addr), snap.Endpoints.At(addr))
	}
	for id := range snap.Services.Changes(&old.snap.Services, same) {
		c.service(old.snap.Services.At(id), snap.Services.At(id))
	}
	ix.records = c.apply(c.records, &old.records)
	ix.guests = c.apply(c.guests, &old.guests)
	return ix
}

func same[T any](a, b *T) bool { return a == b }

// routesOnly reports whether the network has no names. VNI 0 is the gateway bridge.
func (ix *index) routesOnly() bool { return ix.snap.Ingress || ix.snap.VNI == 0 }

// lookup returns the record of a name, nil if the network does not have it.
func (ix *index) lookup(name string) *record {
	if r := ix.records.At(name); r != nil || ix.routesOnly() {
		return r
	}
	if _, known := ix.snap.ServiceNames[serviceOf(name)]; known {
		return &noRecord
	}
	if service, ok := cutSlot(name); ok && ix.hasService(service) || ix.snap.IsSlotHost(name) {
		return &vacantSlot
	}
	return nil
}

// hasService reports whether a service has this name or alias. Its tasks count too: Docker's managers publish no names.
func (ix *index) hasService(name string) bool {
	_, published := ix.snap.ServiceNames[name]
	r := ix.records.At(name)
	return published || r != nil && len(r.services)+len(r.notReady) > 0
}

// cutSlot returns NAME for NAME.SLOT, and other names unchanged. Any number is a slot, since no top-level domain is one.
func cutSlot(name string) (service string, ok bool) {
	slot := topLevel(name)
	if _, ok := directory.ParseSlot(slot); !ok {
		return name, false
	}
	return strings.CutSuffix(name, "."+slot)
}

// lookupGuest is like lookup for the names of guests.
func (ix *index) lookupGuest(name string) *record { return ix.guests.At(name) }

// serviceOf returns NAME for tasks.NAME and members.NAME, and other names unchanged.
func serviceOf(name string) string {
	for _, prefix := range []string{tasksPrefix, membersPrefix} {
		if service, ok := strings.CutPrefix(name, prefix); ok {
			return service
		}
	}
	return name
}

// changes collects the difference between two snapshots by name.
type changes struct {
	removed map[any]struct{} // endpoints and services
	records additions
	guests  additions
}

// additions are the changed records by name, with the added data.
type additions map[string]*record

// endpoint records that now has replaced was. Either may be nil.
func (c *changes) endpoint(was, now *directory.Endpoint) {
	for _, ep := range []*directory.Endpoint{was, now} {
		if ep == nil || ep.Kind != directory.Task {
			continue
		}
		if ep == was {
			c.removed[ep] = struct{}{}
		}
		own := c.records
		if ep.IsGuest() {
			own = c.guests
		}
		names := append([]string{ep.Name}, ep.TaskAliases...)
		if slot := ep.SlotName(); !slices.Contains(names, slot) {
			names = append(names, slot)
		}
		for _, name := range names {
			if r := own.record(name); ep == now {
				r.endpoints = append(r.endpoints, ep)
			}
		}
		if ep.ServiceID != "" {
			c.noteServiceMember(ep, ep == now)
		}
	}
}

// noteServiceMember records that an endpoint of a service was added or removed.
func (c *changes) noteServiceMember(ep *directory.Endpoint, added bool) {
	for _, name := range ep.SlotAliases() {
		if r := c.records.record(name); added {
			r.aliased = append(r.aliased, ep)
		}
	}
	for _, name := range append([]string{ep.ServiceName}, ep.Aliases...) {
		if name == "" {
			continue
		}
		if r := c.records.record(membersPrefix + name); added {
			r.members = append(r.members, ep)
		}
		if !ep.Pending {
			continue // the service's record covers the others
		}
		for _, name := range []string{name, tasksPrefix + name} {
			if r := c.records.record(name); added {
				r.notReady = append(r.notReady, ep)
			}
		}
	}
}

// service records that now has replaced was. Either may be nil.
func (c *changes) service(was, now *directory.Service) {
	for _, svc := range []*directory.Service{was, now} {
		if svc == nil || len(svc.Backends)+len(svc.Draining) == 0 { // its names wait for a task that is ready
			continue
		}
		if svc == was {
			c.removed[svc] = struct{}{}
		}
		for _, name := range append([]string{svc.Name}, svc.Aliases...) {
			if name == "" {
				continue
			}
			r, tasks := c.records.record(name), c.records.record(tasksPrefix+name)
			if svc == now {
				r.services, tasks.tasks = append(r.services, svc), append(tasks.tasks, svc)
			}
		}
	}
}

func (a additions) record(name string) *record {
	name = strings.ToLower(name)
	r := a[name]
	if r == nil {
		r = new(record)
		if name != "" { // nobody can look up the empty name
			a[name] = r
		}
	}
	return r
}

// apply returns old with the additions, and without the removed endpoints and services.
func (c *changes) apply(added additions, old *directory.Map[string, *record]) directory.Map[string, *record] {
	next := old.Edit()
	for name, r := range added {
		if was := old.At(name); was != nil {
			r.endpoints = appendKept(r.endpoints, was.endpoints, c.removed)
			r.aliased = appendKept(r.aliased, was.aliased, c.removed)
			r.services = appendKept(r.services, was.services, c.removed)
			r.tasks = appendKept(r.tasks, was.tasks, c.removed)
			r.members = appendKept(r.members, was.members, c.removed)
			r.notReady = appendKept(r.notReady, was.notReady, c.removed)
		}
		if len(r.endpoints)+len(r.aliased)+len(r.services)+len(r.tasks)+len(r.members)+len(r.notReady) == 0 {
			next.Delete(name)
			continue
		}
		r.setAddresses()
		next.Set(name, r)
	}
	return next.Map()
}

// appendKept appends the elements of before that were not removed to list.
func appendKept[T any](list, before []*T, removed map[any]struct{}) []*T {
	for _, p := range before {
		if _, gone := removed[p]; !gone {
			list = append(list, p)
		}
	}
	return list
}

// setAddresses derives the record's addresses.
func (r *record) setAddresses() {
	hasContainer := slices.ContainsFunc(r.endpoints, func(ep *directory.Endpoint) bool { return !ep.IsTestCommand() })
	for _, ep := range r.owners() {
		if yields := hasContainer && ep.IsTestCommand(); !ep.Disabled && !ep.Pending && !yields {
			r.add(ep.Addr)
		}
	}
	for _, svc := range r.services {
		if answersWithVIP(svc) {
			r.add(svc.VIP)
		} else {
			r.addTasks(svc)
		}
	}
	for _, svc := range r.tasks {
		r.addTasks(svc)
	}
	if len(r.endpoints)+len(r.services) == 0 { // otherwise members.NAME is the user's own name
		for _, ep := range r.members {
			if !ep.Disabled {
				r.add(ep.Addr)
			}
		}
	}
	r.addNotReady()
	r.v4, r.v6 = unique(r.v4), unique(r.v6)
}

// owners returns the endpoints whose own name the record has. ALIAS.SLOT yields to any other meaning of that name.
func (r *record) owners() []*directory.Endpoint {
	if len(r.endpoints)+len(r.services) > 0 {
		return r.endpoints
	}
	return r.aliased
}

// addNotReady gives a name without a ready task to starting tasks, or else to stopping ones, if they may have it.
func (r *record) addNotReady() {
	r.addIfEmpty(r.notReady, func(ep *directory.Endpoint) bool {
		return !ep.Disabled && slices.Contains(ep.Aliases, directory.AliasEarly)
	})
	r.addIfEmpty(r.owners(), func(ep *directory.Endpoint) bool { return !ep.Disabled && ep.Naming.IsEarly() })
	r.addIfEmpty(r.owners(), func(ep *directory.Endpoint) bool { return ep.Naming == directory.NamedAlways })
}

func (r *record) addIfEmpty(endpoints []*directory.Endpoint, selected func(*directory.Endpoint) bool) {
	if !r.empty() {
		return
	}
	for _, ep := range endpoints {
		if selected(ep) {
			r.add(ep.Addr)
		}
	}
}

// answersWithVIP reports whether a service's names lead to its VIP, and not to its tasks.
func answersWithVIP(svc *directory.Service) bool {
	switch {
	case len(svc.Backends) == 0 && slices.Contains(svc.Aliases, directory.AliasEarly):
		return false
	case len(svc.Backends) == 1 && slices.Contains(svc.Aliases, directory.AliasSingle):
		return false
	}
	return svc.VIP.IsValid()
}

func unique(addrs []netip.Addr) []netip.Addr {
	slices.SortFunc(addrs, netip.Addr.Compare)
	return slices.Compact(addrs)
}

// addTasks adds a service's tasks. A query does not tell its client's protocol, and no load balancer would retry for that
// client. So a task that listens only on TCP so far counts only while no task listens on both protocols.
func (r *record) addTasks(svc *directory.Service) {
	hasComplete := slices.ContainsFunc(svc.Backends, func(ep *directory.Endpoint) bool { return ep.PendingProtocols == 0 })
	for _, ep := range svc.Backends {
		if ep.PendingProtocols == 0 || !hasComplete && !ep.PendingProtocols.Has(directory.TCP) {
			r.add(ep.Addr)
		}
	}
}

func (r *record) add(a netip.Addr) {
	if a.Is4() {
		r.v4 = append(r.v4, a)
	} else {
		r.v6 = append(r.v6, a)
	}
}

// reverse returns the domain name of addr on this network. ok is false if it has none,
// or an invalid one: names come from other nodes.
func (ix *index) reverse(addr netip.Addr) (fqdn string, ok bool) {
	var name string
	if svc := ix.snap.VIPs.At(addr); svc != nil {
		name = svc.Name
	} else if ep := ix.snap.Endpoints.At(addr); ep != nil && ep.Kind == directory.Task && (!ep.Pending || ep.Naming.IsEarly()) {
		name = ep.Name
		if ep.Naming == directory.NamedAlways {
			name = ep.SlotName()
		}
	}
	if name == "" || ix.routesOnly() {
		return "", false
	}
	return domainName(name + "." + ix.snap.Name)
}

// domainName returns name with a final dot. ok is false if the name needs escapes or is
// too long (RFC 1035 §2.3.4).
func domainName(name string) (string, bool) {
	plain := func(c rune) bool {
		return c > ' ' && c < 0x7f && !strings.ContainsRune(`\"();@$`, c)
	}
	if strings.IndexFunc(name, func(c rune) bool { return !plain(c) }) >= 0 {
		return "", false
	}
	_, ok := dns.IsDomainName(name)
	return dns.Fqdn(name), ok
}
