package policy

import (
	"cmp"
	"fmt"
	"iter"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"
)

// A Policy is a [State], indexed. It never changes, and is safe for concurrent use.
type Policy struct {
	services map[string]*service // by ID
	byStack  map[string][]*service
	byName   map[string]*service // in lower case
	sources  map[address]*source
	machines map[machineOn]*machine
	// unenforced are the names of services with rules and a task on a node that cannot enforce them.
	unenforced []string
	hasAudits  bool
	departed   map[departure]time.Time // with the time of each
}

// A service is a [Service] with its rules.
type service struct {
	*Service
	id, name string // the name is in lower case
	removed  bool   // only its tasks remain
	// rules are resolved at their first use: a node needs few of them.
	once   sync.Once
	parsed []Rule
	rules  []rule
	// The list of hosts is also parsed at its first use.
	hostsOnce sync.Once
	hosts     *Hosts
}

// A rule is a [Rule] with the IDs of the services that it names.
type rule struct {
	Rule
	services map[string]bool
}

type address struct {
	networkID string
	addr      netip.Addr
}

// A source is the owner of an address, with all services that it counts as.
type source struct {
	*Owner
	id       string
	services []string // IDs
}

type machineOn struct{ networkID, machine string }

// A machine sums up the sources that a node has on a network. The node's load balancer connects on their behalf.
type machine struct {
	services map[string]bool // IDs
	nodes    bool            // at least one source matches "nodes"
}

// New indexes a state, which the caller may change afterwards.
func New(state State) *Policy {
	p := &Policy{
		services: make(map[string]*service, len(state.Services)), byName: make(map[string]*service, len(state.Services)),
		byStack: make(map[string][]*service), sources: make(map[address]*source, len(state.Owners)), machines: make(map[machineOn]*machine),
	}
	for id, s := range state.Services {
		p.addService(id, s, false)
	}
	lent := make(map[string][]string)
	for _, o := range state.Owners {
		if o.Service != nil && p.services[o.ServiceID] == nil {
			p.addService(o.ServiceID, o.Service, true)
		}
		if o.LendsTo != "" {
			lent[o.LendsTo] = append(lent[o.LendsTo], o.ServiceID)
		}
	}
	for id, o := range state.Owners {
		p.addOwner(id, o, lent[o.Machine])
		if node := state.Owners[o.Machine]; o.Kind == KindTask && node != nil && node.Kind == KindOpenBalancer && p.HasRules(o.ServiceID) {
			p.unenforced = append(p.unenforced, p.services[o.ServiceID].Name)
		}
	}
	return p
}

func (p *Policy) addService(id string, s *Service, removed bool) {
	one := &service{Service: s, id: id, name: strings.ToLower(s.Name), removed: removed}
	p.services[id] = one
	auditsEgress := s.Egress != nil && s.Egress.Audited
	p.hasAudits = p.hasAudits || len(s.Audited) > 0 || auditsEgress
	if s.Stack != "" {
		p.byStack[s.Stack] = append(p.byStack[s.Stack], one)
	}
	if p.byName[one.name] == nil { // a new service may have the name of a removed one
		p.byName[one.name] = one
	}
}

// addOwner adds the addresses of an owner. lent are the services whose programs run on its machine.
func (p *Policy) addOwner(id string, o *Owner, lent []string) {
	src := &source{Owner: o, id: id}
	switch o.Kind {
	case KindTask, KindReplacement:
		src.services = []string{o.ServiceID}
	case KindProxy, KindGuest:
		src.services = lent
	}
	for networkID, addr := range o.Addrs {
		p.sources[address{networkID, addr}] = src
		on := machineOn{networkID, o.Machine}
		m := p.machines[on]
		if m == nil {
			m = &machine{services: make(map[string]bool)}
			p.machines[on] = m
		}
		m.nodes = m.nodes || src.isNodes()
		for _, id := range src.services {
			m.services[id] = true
		}
	}
}

func (s *source) isNodes() bool { return s.Kind == KindContainer || s.Kind == KindProxy }

// Service returns a service of the swarm, or nil.
func (p *Policy) Service(id string) *Service {
	if s := p.services[id]; s != nil && !s.removed {
		return s.Service
	}
	return nil
}

// HasRules reports whether a service of the swarm has rules.
func (p *Policy) HasRules(serviceID string) bool {
	s := p.Service(serviceID)
	return s != nil && len(s.Labels) > 0
}

// HasAudits reports whether any service has audited rules, or an audited list of hosts.
func (p *Policy) HasAudits() bool { return p.hasAudits }

func (p *Policy) rulesOf(s *service) []rule {
	s.once.Do(func() {
		s.parsed, _ = ParseRules(s.Rules()) // an invalid rule allows nothing, and Warnings reports it
		for _, r := range s.parsed {
			resolved := rule{Rule: r, services: make(map[string]bool)}
			for _, pattern := range r.Services {
				for _, named := range p.resolve(s.Stack, pattern) {
					resolved.services[named.id] = true
				}
			}
			s.rules = append(s.rules, resolved)
		}
	})
	return s.rules
}

// resolve returns the services that match a pattern in a rule of a stack. The stack's own services take precedence. If
// none of them matches, the pattern is compared with the full names of all services.
func (p *Policy) resolve(stack, pattern string) []*service {
	if own := p.ownServices(stack, pattern); len(own) > 0 {
		return own
	}
	pattern = strings.TrimPrefix(pattern, servicePrefix)
	if strings.Contains(pattern, "*") {
		return matching(maps.Values(p.services), pattern)
	}
	if s := p.byName[pattern]; s != nil {
		return []*service{s}
	}
	return nil
}

// ownServices returns the services of a stack whose short names fit a pattern.
func (p *Policy) ownServices(stack, pattern string) []*service {
	return matching(slices.Values(p.byStack[stack]), strings.ToLower(stack)+"_"+pattern)
}

func matching(services iter.Seq[*service], pattern string) (list []*service) {
	for s := range services {
		if matches(pattern, s.name) {
			list = append(list, s)
		}
	}
	return list
}

// Warnings returns what is wrong with the rules of a service: invalid labels, and sources that match
// nothing. invitations are the names of the swarm's invitations.
func (p *Policy) Warnings(s *Service, invitations []string) (warnings []string) {
	rules, err := ParseRules(s.Rules())
	if err != nil {
		first, _, _ := strings.Cut(err.Error(), "\n")
		warnings = append(warnings, fmt.Sprintf("service %s has a rule that allows nothing: %s", s.Name, first))
	}
	unmatched := func(r Rule, source, kind string) {
		warnings = append(warnings, fmt.Sprintf("label %s of service %s names %s, but there is no such %s now", r.Key, s.Name, source, kind))
	}
	for _, r := range rules {
		for _, pattern := range r.Services {
			if len(p.resolve(s.Stack, pattern)) == 0 {
				unmatched(r, pattern, "service")
			}
		}
		for _, pattern := range r.Invitations {
			if !slices.ContainsFunc(invitations, func(name string) bool { return matches(pattern, strings.ToLower(name)) }) {
				unmatched(r, invitePrefix+pattern, "invitation")
			}
		}
	}
	return warnings
}

// Protected returns the services that have rules, sorted by name.
func (p *Policy) Protected() (list []*Service) {
	for id, s := range p.services {
		if p.HasRules(id) {
			list = append(list, s.Service)
		}
	}
	slices.SortFunc(list, func(a, b *Service) int { return cmp.Compare(a.Name, b.Name) })
	return list
}

// Unenforced returns the sorted names of the services that have rules, and a task on a node that cannot enforce
// them. Docker or an earlier release may have set the labels.
func (p *Policy) Unenforced() []string {
	return slices.Compact(slices.Sorted(slices.Values(p.unenforced)))
}
