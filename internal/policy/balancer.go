package policy

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// departedTime is how long the connections of a load balancer may outlive their client. The balancer delivers
// the rest of an upload at the server's pace.
const departedTime = time.Hour

// A departure is a source, as names.go spells it, that has given up an address.
type departure struct {
	machineOn
	addr   netip.Addr
	source string
}

// Succeed makes p remember the sources that have ended since an earlier policy. Call it before p's first use.
func (p *Policy) Succeed(earlier *Policy, now time.Time) {
	p.departed = make(map[departure]time.Time, len(earlier.departed))
	maps.Copy(p.departed, earlier.departed)
	maps.DeleteFunc(p.departed, func(_ departure, at time.Time) bool { return now.Sub(at) > departedTime })
	for at, was := range earlier.sources {
		if is := p.sources[at]; is != nil && is.id == was.id {
			continue
		}
		on := machineOn{at.networkID, was.Machine}
		if was.isNodes() {
			p.departed[departure{on, at.addr, SourceNodes}] = now
		}
		for _, id := range was.services {
			if s := earlier.services[id]; s != nil {
				p.departed[departure{on, at.addr, SourceOfService(s.name)}] = now
			}
		}
	}
}

// decideBalancer decides about a flow from a load balancer. The rules have to allow the client that it names, if
// any, and a source on its node: so a node that lies gains only what its own endpoints may do.
func (p *Policy) decideBalancer(snap *directory.Snapshot, s *service, on machineOn, q firewall.Query) firewall.Verdict {
	if q.Protocol == encap.ProtocolICMP && !q.AnyPort {
		return firewall.Allow // it sends pings only for "ovnd ping", which measures the path
	}
	verdict := firewall.Allow
	if q.Client.IsValid() {
		verdict = p.decideSource(snap, s, q.Client, p.sourceOf(snap, q.Client), q)
	}
	if q.Open && verdict == firewall.Unknown { // its node has checked it, and ends it if the rules change
		verdict = firewall.Allow
	}
	switch {
	case verdict == firewall.Allow && p.allowsMachine(s, p.machines[on], q), q.Open && p.allowsDeparted(s, on, q):
		return firewall.Allow
	case q.Open, q.Late, verdict == firewall.Deny:
		return firewall.Deny
	}
	return firewall.Unknown // the news of its client may be on the way
}

// allowsMachine reports whether a machine, which may be nil, may have a client that the service accepts.
func (p *Policy) allowsMachine(s *service, m *machine, q firewall.Query) bool {
	if m != nil && m.services[s.id] {
		return true
	}
	return slices.ContainsFunc(p.rulesOf(s), func(r rule) bool {
		lists := r.Any || s.listsInside(&r) || r.allowsClientOf(m)
		return lists && r.appliesTo(q)
	})
}

// listsInside reports whether a rule may list addresses on the service's networks. Any node may serve those
// behind external VTEPs.
func (s *service) listsInside(r *rule) bool {
	return slices.ContainsFunc(r.Prefixes, func(prefix netip.Prefix) bool {
		return s.Subnets == nil || slices.ContainsFunc(s.Subnets, prefix.Overlaps)
	})
}

// allowsClientOf reports whether the rule lists a source on a machine, which may be nil.
func (r *rule) allowsClientOf(m *machine) bool {
	if m == nil {
		return false
	}
	if r.Nodes && m.nodes {
		return true
	}
	few, many := r.services, m.services
	if len(many) < len(few) {
		few, many = many, few
	}
	for id := range few {
		if many[id] {
			return true
		}
	}
	return false
}

// allowsDeparted reports whether the client of an open flow may be one that has ended, and that the service accepts.
func (p *Policy) allowsDeparted(s *service, on machineOn, q firewall.Query) bool {
	for d := range p.departed {
		other := q.Client.IsValid() && q.Client != d.addr
		if d.machineOn != on || other {
			continue
		}
		lists := func(r rule) bool { return r.appliesTo(q) && p.lists(s, &r, d.source) }
		if d.source == SourceOfService(s.name) || slices.ContainsFunc(p.rulesOf(s), lists) {
			return true
		}
	}
	return false
}
