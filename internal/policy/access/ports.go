package access

import (
	"maps"
	"net/netip"
	"reflect"
	"slices"

	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// A portAddr is the address of a port of the switch.
type portAddr struct {
	networkID string
	addr      netip.Addr
}

// A Service is a port's part in a service: it is a task's, or that of a program in the service's place.
type Service struct {
	ID string
	// HadRules is set if the service had rules when the task was created. While the node does not know the
	// service, the port then accepts nothing.
	HadRules bool
	// Published are the service's ports, on the ingress network.
	Published []directory.Port
	// Header is nil unless the port is that of a task which expects the PROXY protocol.
	Header *HeaderPorts
	// Connections is as in [firewall.Rules]. It may be nil.
	Connections func() []firewall.Flow

	// A guest may serve several services. Serves reports whether a flow's local end belongs to this one, and must
	// not block. Proxy is the address from which the service's clients arrive, already checked. Both may be zero.
	Serves func(firewall.Flow) bool
	Proxy  netip.Addr
}

func (s *Service) serves(f firewall.Flow) bool { return s.Serves != nil && s.Serves(f) }

// A Limit reports whether a port may open a flow. It must not block.
type Limit func(firewall.Query) bool

type portLimit struct {
	allows      Limit
	connections func() []firewall.Flow // may be nil
}

// A balancer is the port that has a network's VIPs.
type balancer struct{ connections func() []firewall.Flow }

// A port has the reasons why an address may need rules. Its slices are replaced, never changed.
type port struct {
	services []*Service
	limits   []*portLimit
	balancer *balancer
	// labels has the labels from which its current rules were made, by service ID.
	labels map[string]map[string]string
}

// Protect applies a service's rules to the port at an address, until release is called. To protect a port from
// its first packet, call Protect before the switch has it.
func (e *Enforcer) Protect(networkID string, addr netip.Addr, s Service) (release func()) {
	return e.register(portAddr{networkID, addr},
		func(p *port) { p.services = with(p.services, &s) },
		func(p *port) { p.services = without(p.services, &s) })
}

// Limit lets the port at an address open only some flows, until release is called.
func (e *Enforcer) Limit(networkID string, addr netip.Addr, limit Limit) (release func()) {
	return e.LimitOpen(networkID, addr, limit, nil)
}

// LimitOpen is like Limit, and also ends the open connections that the limit forbids. connections is as in
// [firewall.Rules], and may be nil.
func (e *Enforcer) LimitOpen(networkID string, addr netip.Addr, allows Limit, connections func() []firewall.Flow) (release func()) {
	limit := portLimit{allows, connections}
	return e.register(portAddr{networkID, addr},
		func(p *port) { p.limits = with(p.limits, &limit) },
		func(p *port) { p.limits = without(p.limits, &limit) })
}

// ProtectVIPs makes the load balancer at an address apply the rules of services to its clients, until release is
// called. connections is as in [firewall.Rules].
func (e *Enforcer) ProtectVIPs(networkID string, addr netip.Addr, connections func() []firewall.Flow) (release func()) {
	return e.register(portAddr{networkID, addr},
		func(p *port) { p.balancer = &balancer{connections} },
		func(p *port) { p.balancer = nil })
}

func with[T any](list []*T, one *T) []*T { return append(slices.Clone(list), one) }

func without[T any](list []*T, one *T) []*T {
	return slices.DeleteFunc(slices.Clone(list), func(other *T) bool { return other == one })
}

// register changes a port, and returns a function that undoes that.
func (e *Enforcer) register(at portAddr, add, remove func(*port)) (release func()) {
	change := func(f func(*port)) {
		e.mu.Lock()
		defer e.mu.Unlock()
		if e.ports[at] == nil {
			e.ports[at] = new(port)
		}
		f(e.ports[at])
		next := *e.view.Load()
		e.publishLocked(&next, at)
	}
	change(add)
	e.changed()
	return func() { change(remove) }
}

// publishLocked completes next with the rules of some ports, makes it the view, and tells the switch.
func (e *Enforcer) publishLocked(next *view, some ...portAddr) {
	var changed []portAddr
	old, hadHeaderPorts := next.ports, len(e.view.Load().headerPorts) > 0
	if next.headerPorts = e.headerPortsLocked(); hadHeaderPorts != (len(next.headerPorts) > 0) {
		some = slices.Collect(maps.Keys(e.ports)) // the balancers begin or cease to need rules
	}
	next.ports = make(map[portAddr]*portRules, len(old))
	maps.Copy(next.ports, old)
	for _, at := range some {
		p := e.ports[at]
		labels := p.labelsIn(next, e.networks.Load(at.networkID))
		switch was := old[at]; {
		case !p.needsRules(next) && was == nil, p.needsRules(next) && was != nil && was.sameAs(p, labels):
		case p.needsRules(next):
			p.labels = labels
			next.ports[at], changed = &portRules{port: *p, at: at, enforcer: e}, append(changed, at)
		default:
			delete(next.ports, at)
			changed = append(changed, at)
		}
		if len(p.services)+len(p.limits) == 0 && p.balancer == nil {
			delete(e.ports, at)
		}
	}
	e.view.Store(next)
	for _, at := range changed {
		var rules firewall.Rules
		if r := next.ports[at]; r != nil {
			rules = r
		}
		e.sw.SetRules(at.networkID, at.addr, rules)
	}
}

func (p *port) needsRules(v *view) bool {
	guardsVIPs := p.balancer != nil && (v.hasRules || len(v.headerPorts) > 0)
	return len(p.limits) > 0 || guardsVIPs || slices.ContainsFunc(p.services, v.protects)
}

// protects reports whether a service has rules, or may have some.
func (v *view) protects(s *Service) bool {
	if s.Header != nil {
		return true
	}
	if p := v.policyOf(s.ID); p != nil {
		return p.IsGuarded(s.ID)
	}
	return s.HadRules || v.damaged
}

// labelsIn returns the rules that apply to the port, by service ID. snap may be nil.
func (p *port) labelsIn(v *view, snap *directory.Snapshot) map[string]map[string]string {
	labels := make(map[string]map[string]string)
	add := func(id string) {
		if known := v.policyOf(id); known != nil && known.IsGuarded(id) {
			labels[id] = known.Service(id).Labels
		}
	}
	for _, s := range p.services {
		add(s.ID)
	}
	if p.balancer != nil && snap != nil && v.hasRules {
		for id := range snap.Services.All() {
			add(id)
		}
	}
	return labels
}

// sameAs reports whether the switch needs no new rules for p. New rules make the switch check the port's connections again.
func (r *portRules) sameAs(p *port, labels map[string]map[string]string) bool {
	return slices.Equal(r.services, p.services) && slices.Equal(r.limits, p.limits) && r.balancer == p.balancer &&
		reflect.DeepEqual(r.labels, labels)
}
