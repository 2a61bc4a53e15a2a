package policy

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// Decide says whether the remote end of q may reach a service on the network of snap. It ignores the
// query's direction.
func (p *Policy) Decide(snap *directory.Snapshot, serviceID string, q firewall.Query) firewall.Verdict {
	if !p.HasRules(serviceID) {
		if p.TakesProxyHeader(serviceID, q.Flow) {
			return firewall.Deny
		}
		return firewall.Ignore
	}
	s, from := p.services[serviceID], q.Remote.Addr()
	src := p.sourceOf(snap, from)
	if src != nil && src.Kind == KindBalancer {
		return p.decideBalancer(snap, s, machineOn{snap.ID, src.Machine}, q)
	}
	return p.decideSource(snap, s, from, src, q)
}

// decideSource decides about a flow from an address, whose owner src may be nil.
func (p *Policy) decideSource(snap *directory.Snapshot, s *service, from netip.Addr, src *source, q firewall.Query) firewall.Verdict {
	if src != nil && slices.Contains(src.services, s.id) {
		return firewall.Allow
	}
	rules := p.rulesOf(s)
	for i := range rules {
		r := &rules[i]
		if r.appliesTo(q) && r.allows(from, src) {
			return firewall.Allow
		}
	}
	// If neither the managers nor gossip know the address by the end of the wait, it lies behind an external VTEP.
	if src == nil && (!q.Late || snap.Endpoints.At(from) != nil) {
		return firewall.Unknown
	}
	return firewall.Deny
}

// sourceOf returns the owner of an address, or nil if the owner is unknown or gossip names a different owner.
func (p *Policy) sourceOf(snap *directory.Snapshot, addr netip.Addr) *source {
	src, ep := p.sources[address{snap.ID, addr}], snap.Endpoints.At(addr)
	switch {
	case src == nil || ep == nil:
		return src
	case src.Kind == KindProxy && ep.Kind == directory.LoadBalancer: // a manager has leased the address for a load balancer
		return &source{Owner: &Owner{Kind: KindBalancer, Machine: src.Machine}}
	case ep.ServiceID != "" && ep.ServiceID != src.ServiceID:
		return nil
	case ep.ServiceID == "" && ep.Name != "" && src.Kind == KindTask && !strings.HasSuffix(ep.Name, src.id):
		return nil
	}
	return src
}

func (r *rule) appliesTo(q firewall.Query) bool {
	return q.AnyPort || r.Ports.Contains(q.Protocol, q.Local.Port())
}

// allows reports whether a rule lists an address, or its owner src, which may be nil.
func (r *rule) allows(from netip.Addr, src *source) bool {
	switch {
	case r.Any, slices.ContainsFunc(r.Prefixes, func(prefix netip.Prefix) bool { return prefix.Contains(from) }):
		return true
	case src == nil:
		return false
	case r.Nodes && src.isNodes(), slices.ContainsFunc(src.services, func(id string) bool { return r.services[id] }):
		return true
	}
	return src.Kind == KindGuest && slices.ContainsFunc(r.Invitations, func(pattern string) bool {
		return matches(pattern, strings.ToLower(src.Invitation))
	})
}

// Explain names the rule by which a service refuses a flow, with the remedy. It returns "" if the flow is not denied. The
// text reveals only the names of the service and the source.
func (p *Policy) Explain(snap *directory.Snapshot, serviceID string, f firewall.Flow) string {
	if p.Decide(snap, serviceID, firewall.Query{Flow: f}) != firewall.Deny {
		return ""
	}
	s := p.services[serviceID]
	if !p.HasRules(serviceID) {
		return fmt.Sprintf("port %d of service %s expects the PROXY protocol: connect to its published port, or list trusted clients in the label %s%[1]d",
			f.Local.Port(), s.Name, label.Allow.Key)
	}
	source := p.nameOf(p.sourceOf(snap, f.Remote.Addr()), f.Remote.Addr())
	if spelled := p.Spell(s.Stack, source); strings.HasPrefix(spelled, servicePrefix) {
		source = spelled
	}
	ports, what := Ports{}, "ping"
	if f.Protocol == encap.ProtocolTCP || f.Protocol == encap.ProtocolUDP {
		ports = Ports{Protocol: f.Protocol, First: f.Local.Port(), Last: f.Local.Port()}
		what = "port " + ports.String()
	}
	remedy := fmt.Sprintf("it needs the label %s%s=%s", label.Allow, ports, source)
	for _, r := range p.rulesOf(s) {
		if r.Ports.Contains(f.Protocol, f.Local.Port()) {
			remedy = fmt.Sprintf("add %s to its label %s", source, r.Key)
			break
		}
	}
	return fmt.Sprintf("service %s does not allow %s for %s: %s", s.Name, what, source, remedy)
}

// nameOf returns how a rule would list a source.
func (p *Policy) nameOf(src *source, addr netip.Addr) string {
	switch {
	case src.Kind == KindGuest:
		return invitePrefix + src.Invitation
	case src.isNodes():
		return SourceNodes
	case p.services[src.ServiceID] != nil:
		return SourceOfService(p.services[src.ServiceID].Name)
	}
	return addr.String()
}
