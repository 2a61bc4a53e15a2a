package gateway

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/wakeup"
)

const (
	// endpointsPerMessage keeps a directory's messages far below their limit.
	endpointsPerMessage = 100
	// After the sessions were woken, further changes add up for pausePerSession for each session, and at most for
	// maxWakePause. Otherwise n sidecars that return at once would cause n² messages. It is less than announceTime.
	pausePerSession = 2 * time.Millisecond
	maxWakePause    = 500 * time.Millisecond
	// maxPauses is how many such pauses the news may wait if it is only that of new instances.
	maxPauses = 8
)

// A swarmView is all that guests may see, at one moment. It never changes, so that each session can compare
// it with the one that it has sent.
type swarmView struct {
	outline      *model.Outline
	networks     map[string]*view // those of live invitations, by ID
	serviceNames map[string]bool  // on any network, in lower case
	managers     []string
	self         string   // one of managers
	spread       []string // see [wire.Overview.Spread]
}

// A view is one network of a swarmView. It has no nodes, and no endpoints without names: a guest that joins
// is no news to the others.
type view struct {
	network    model.Network
	info       *wire.Network
	services   directory.Map[string, *wire.Service] // by name
	endpoints  directory.Map[netip.Addr, *wire.Endpoint]
	youngUntil time.Time
}

// views keeps the manager on the networks of all live invitations, so that it knows their names when a
// guest comes. It is safe for concurrent use.
type views struct {
	g         *Gateway
	swarmView atomic.Pointer[swarmView]
	valid     atomic.Bool   // the swarmView has the latest outline and invitations
	news      chan struct{} // has an element if the sessions have not been woken for the swarmView
	urgent    atomic.Bool   // for more than new instances
	images    sync.Map      // has the []directory.Port of each image's name, until the next sweep

	mu   sync.Mutex
	seen map[string]*directory.Snapshot // the last of each network that is acquired
}

func newViews(g *Gateway) *views {
	v := &views{g: g, news: make(chan struct{}, 1), seen: make(map[string]*directory.Snapshot)}
	v.swarmView.Store(&swarmView{outline: new(model.Outline)})
	return v
}

func (v *views) current() *swarmView { return v.swarmView.Load() }

func (v *views) invalidate() { v.valid.Store(false) }

// expire follows what raft does not report: invitations expire, and images arrive.
func (v *views) expire() {
	v.images.Clear()
	v.invalidate()
	v.refresh()
}

// outline returns the latest outline. It is empty while no invitation is live.
func (v *views) outline() *model.Outline {
	v.refresh()
	return v.current().outline
}

// imagePorts is [Config.ImagePorts], which reads the disk, with a cache.
func (v *views) imagePorts(image string) []directory.Port {
	ports, ok := v.images.Load(image)
	if !ok {
		ports = v.g.cfg.ImagePorts(image)
		v.images.Store(image, ports)
	}
	return ports.([]directory.Port)
}

// refresh follows the outline and the invitations, if they have changed. A swarm without invitations and
// replacements pays nothing for it.
func (v *views) refresh() {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.valid.Swap(true) || v.g.ctx.Err() != nil {
		return
	}
	invited := make(map[string]bool)
	for _, inv := range v.g.registry.allInvitations() {
		for _, name := range inv.Networks {
			invited[name] = invited[name] || inv.live(time.Now())
		}
	}
	maps.DeleteFunc(invited, func(_ string, live bool) bool { return !live })
	outline, replacements := new(model.Outline), v.g.allReplacements()
	if len(invited)+len(replacements) > 0 {
		outline = v.g.cfg.Swarm.Outline()
	}
	v.g.setSocket(len(invited) > 0)
	v.publishLocked(v.buildLocked(outline, invited), true)
	for _, r := range replacements {
		r.checkService(outline)
	}
}

// buildLocked returns the next swarmView. It joins and leaves networks.
func (v *views) buildLocked(outline *model.Outline, invited map[string]bool) *swarmView {
	old := v.current()
	next := &swarmView{outline: outline, networks: make(map[string]*view), serviceNames: serviceNames(outline)}
	for _, m := range outline.Managers {
		if m.Addr != "" {
			next.managers = append(next.managers, m.Addr)
		}
		if m.ID == v.g.cfg.Swarm.NodeID() {
			next.self = m.Addr
		}
		if m.Addr != "" && !m.Down && !outline.HasDockerNodes {
			next.spread = append(next.spread, m.Addr)
		}
	}
	for _, n := range outline.Networks {
		if !invited[n.Name] || n.Ingress {
			continue
		}
		one := old.networks[n.ID]
		if one == nil {
			one = v.joinLocked(n)
		}
		if one != nil {
			next.networks[n.ID] = one.withServices(v.servicesOn(outline, v.seen[n.ID]))
		}
	}
	for id := range old.networks {
		if next.networks[id] == nil {
			delete(v.seen, id)
			v.g.cfg.Networks.Release(id)
		}
	}
	return next
}

func (v *views) joinLocked(n model.Network) *view {
	snap, err := v.g.cfg.Networks.Acquire(n)
	if err != nil {
		v.g.log.Warn("guests cannot use a network", "network", n.Name, "error", err)
		return nil
	}
	one := &view{network: n, info: &wire.Network{
		Name: n.Name, MTU: snap.MTU, Internal: n.Internal, Encrypted: snap.Encrypted, Multicast: snap.Multicast, Created: n.Created,
	}}
	for _, s := range n.Subnets {
		one.info.Subnets = append(one.info.Subnets, s.Prefix)
	}
	v.seen[n.ID] = snap
	return one.withEndpoints(snap, new(directory.Snapshot))
}

// publishLocked wakes the sessions if the swarmView is new to them.
func (v *views) publishLocked(next *swarmView, urgent bool) {
	old := v.swarmView.Swap(next)
	sameNames := old.outline == next.outline || maps.Equal(old.serviceNames, next.serviceNames)
	if !sameNames || !maps.Equal(old.networks, next.networks) || !next.hasManagersOf(old) {
		// Store would clear the mark of an urgent change that the sessions have not sent yet.
		v.urgent.CompareAndSwap(false, urgent)
		wakeup.Signal(v.news)
	}
}

func (p *swarmView) hasManagersOf(o *swarmView) bool {
	return slices.Equal(p.managers, o.managers) && slices.Equal(p.spread, o.spread)
}

// wakeSessions makes the sessions send what publishLocked has published, until ctx ends.
func (v *views) wakeSessions(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-v.news:
		}
		v.urgent.Store(false)
		sessions := v.g.allSessions()
		for _, s := range sessions {
			wakeup.Signal(s.wake)
		}
		for range maxPauses {
			if !backoff.Sleep(ctx, min(time.Duration(len(sessions))*pausePerSession, maxWakePause)) || v.urgent.Load() || len(v.news) == 0 {
				break
			}
		}
	}
}

// update follows the directory of a network.
func (v *views) update(networkID string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	now, snap := v.current(), v.g.cfg.Store.Load(networkID)
	old := now.networks[networkID]
	if old == nil || snap == nil || v.seen[networkID] == nil {
		return
	}
	v.g.resetEnded(snap, v.seen[networkID])
	one := old.withEndpoints(snap, v.seen[networkID])
	if !slices.Equal(snap.SlotHosts, v.seen[networkID].SlotHosts) {
		one = one.withServices(v.servicesOn(now.outline, snap))
	}
	v.seen[networkID] = snap
	if one != old {
		next := *now
		next.networks = maps.Clone(now.networks)
		next.networks[networkID] = one
		v.publishLocked(&next, !one.onlyAddsInstances(old))
	}
}

func (v *views) close() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.swarmView.Store(v.buildLocked(new(model.Outline), nil))
}

// withEndpoints returns the view after the changes between two snapshots; itself if guests see none.
func (v *view) withEndpoints(snap, old *directory.Snapshot) *view {
	edit, changed := v.endpoints.Edit(), !snap.YoungUntil.Equal(v.youngUntil)
	for addr := range snap.Endpoints.Changes(&old.Endpoints, func(a, b *directory.Endpoint) bool { return a == b }) {
		ep := visible(snap.Endpoints.At(addr))
		switch {
		case reflect.DeepEqual(ep, v.endpoints.At(addr)):
			continue
		case ep == nil:
			edit.Delete(addr)
		default:
			edit.Set(addr, ep)
		}
		changed = true
	}
	if !changed {
		return v
	}
	next := *v
	next.endpoints, next.youngUntil = edit.Map(), snap.YoungUntil
	return &next
}

// onlyAddsInstances reports whether all changes since an older view are instances that start or get ready.
func (v *view) onlyAddsInstances(old *view) bool {
	for addr := range v.endpoints.Changes(&old.endpoints, func(a, b *wire.Endpoint) bool { return a == b }) {
		was, is := old.endpoints.At(addr), v.endpoints.At(addr)
		isInstance := is != nil && is.ServiceID != "" && !is.Replaces && strings.HasSuffix(is.Name, directory.GuestSuffix)
		if !isInstance || was != nil && !was.Pending {
			return false
		}
	}
	return true
}

// visible returns what guests see of an endpoint, or nil. ep may be nil.
func visible(ep *directory.Endpoint) *wire.Endpoint {
	if ep == nil || ep.Kind != directory.Task {
		return nil
	}
	if ep.IsGuest() && len(ep.TaskAliases) == 0 && ep.ServiceID == "" {
		return nil
	}
	return &wire.Endpoint{
		Addr: ep.Addr, ID: directory.StableID(ep.ID), Name: ep.Name, TaskAliases: ep.TaskAliases,
		ServiceID: ep.ServiceID, ServiceName: ep.ServiceName, Aliases: ep.Aliases, VIP: ep.VIP,
		Proxied: !ep.Way.IsDirect(), Draining: ep.Disabled, Pending: ep.Pending, Replaces: ep.Replaces, Balance: uint32(ep.Balance),
		PendingProtocols: uint32(ep.PendingProtocols), Naming: uint32(ep.Naming), Hostname: ep.Hostname,
	}
}

// withServices returns the view with other services; itself if they are the same. Unchanged services keep their
// pointers, so each session finds the changes without reading the others.
func (v *view) withServices(services map[string]*wire.Service) *view {
	edit, changed := v.services.Edit(), false
	for name := range v.services.All() {
		if services[name] == nil {
			edit.Delete(name)
			changed = true
		}
	}
	for name, s := range services {
		if !reflect.DeepEqual(s, v.services.At(name)) {
			edit.Set(name, s)
			changed = true
		}
	}
	if !changed {
		return v
	}
	next := *v
	next.services = edit.Map()
	return &next
}

// servicesOn returns the services of a network, by name.
func (v *views) servicesOn(o *model.Outline, snap *directory.Snapshot) map[string]*wire.Service {
	byName := make(map[string]*wire.Service)
	for i := range o.Services {
		s := &o.Services[i]
		on, ok := s.Networks[snap.ID]
		if !ok {
			continue
		}
		out := wire.Service{Name: s.Name, HasRules: s.HasRules, Aliases: on.Aliases, VIP: on.VIP, Ingress: []wire.IngressPort{}}
		for _, p := range s.Ports[:min(len(s.Ports), directory.MaxLegacyPorts)] { // a view has to fit into one message
			out.Ingress = append(out.Ingress, wire.IngressPort{Name: p.Name, Protocol: uint8(p.Protocol), Target: p.Target})
		}
		for _, p := range declaredPorts(s, v.imagePorts(s.Image)) {
			if p.Protocol == directory.TCP {
				out.TCP = append(out.TCP, p.Target)
			} else {
				out.UDP = append(out.UDP, p.Target)
			}
		}
		byName[s.Name] = &out
	}
	for _, h := range snap.SlotHosts {
		if s := byName[h.Service]; s != nil {
			s.HostPattern, s.LastSlot = h.Pattern, h.Last
		}
	}
	return byName
}

// declaredPorts returns the TCP and UDP ports on which a service says that it listens, sorted.
func declaredPorts(s *model.ServiceOutline, ofImage []directory.Port) (ports []directory.Port) {
	for _, p := range slices.Concat(s.Ports, s.HostPorts, ofImage) {
		if p.Protocol == directory.TCP || p.Protocol == directory.UDP {
			ports = append(ports, directory.Port{Protocol: p.Protocol, Target: p.Target})
		}
	}
	slices.SortFunc(ports, func(a, b directory.Port) int {
		return cmp.Or(cmp.Compare(a.Protocol, b.Protocol), cmp.Compare(a.Target, b.Target))
	})
	return slices.Compact(ports)
}

var (
	slotTemplate    = regexp.MustCompile(`{{-? *\.Task\.Slot *-?}}`)
	serviceTemplate = regexp.MustCompile(`{{-? *\.Service\.Name *-?}}`)
)

// hostnamePattern returns the host name of a service's tasks in lower case, with [directory.AnySlot] for their slot.
func hostnamePattern(s model.ServiceOutline) string {
	return strings.ToLower(slotTemplate.ReplaceAllLiteralString(serviceTemplate.ReplaceAllLiteralString(s.Hostname, s.Name), directory.AnySlot))
}

// isServiceName reports whether name is the name or alias of a service, or the host name of one of its
// present or future tasks.
func (p *swarmView) isServiceName(name string) bool {
	name = strings.ToLower(name)
	for start := range len(name) {
		for end := start; end < len(name) && '0' <= name[end] && name[end] <= '9'; end++ {
			if p.serviceNames[name[:start]+directory.AnySlot+name[end+1:]] {
				return true
			}
		}
	}
	return p.serviceNames[name]
}

func serviceNames(o *model.Outline) map[string]bool {
	names := make(map[string]bool)
	for _, s := range o.Services {
		names[strings.ToLower(s.Name)], names[hostnamePattern(s)] = true, true
		for _, on := range s.Networks {
			for _, alias := range on.Aliases {
				names[strings.ToLower(alias)] = true
			}
		}
	}
	return names
}
