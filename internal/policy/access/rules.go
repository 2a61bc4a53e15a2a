package access

import (
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy"
)

// portRules are the [firewall.Rules] of one port.
type portRules struct {
	port
	at       portAddr
	enforcer *Enforcer
}

// Decide implements [firewall.Rules].
func (r *portRules) Decide(q firewall.Query) firewall.Verdict {
	v, snap := r.enforcer.view.Load(), r.enforcer.networks.Load(r.at.networkID)
	switch {
	case snap == nil:
		return firewall.Unknown
	case r.balancer != nil:
		return v.decideVIP(snap, q)
	case !q.Inbound && slices.ContainsFunc(r.limits, func(l *portLimit) bool { return !l.allows(q) }):
		return firewall.Deny
	case !q.Inbound, len(r.services) == 0, v.isOwnBalancer(snap.ID, q.Remote.Addr()):
		return firewall.Allow
	}
	return v.decideServices(snap, r.services, q)
}

// decideServices decides on a flow to a port that stands for several services. Each service that the flow's local end belongs
// to has to allow the flow. An end that belongs to no service is treated as if it could belong to any.
func (v *view) decideServices(snap *directory.Snapshot, services []*Service, q firewall.Query) firewall.Verdict {
	if slices.ContainsFunc(services, func(s *Service) bool { return s.Proxy == q.Remote.Addr() && s.serves(q.Flow) }) {
		return firewall.Allow
	}
	claimed := slices.ContainsFunc(services, func(s *Service) bool { return s.serves(q.Flow) })
	verdict := firewall.Allow
	for _, s := range services {
		if claimed && !s.serves(q.Flow) {
			continue
		}
		switch v.decideService(snap, s, q) {
		case firewall.Deny:
			return firewall.Deny
		case firewall.Unknown:
			verdict = firewall.Unknown
		case firewall.Allow, firewall.Ignore:
		}
	}
	return verdict
}

// isOwnBalancer reports whether addr is this node's load balancer. It has checked its clients, or serves a
// published port.
func (v *view) isOwnBalancer(networkID string, addr netip.Addr) bool {
	r := v.ports[portAddr{networkID, addr}]
	return r != nil && r.balancer != nil
}

func (v *view) decideService(snap *directory.Snapshot, s *Service, q firewall.Query) firewall.Verdict {
	switch p := v.policyOf(s.ID); {
	case !v.protects(s):
		return firewall.Ignore
	case snap.Ingress && s.Header.covers(q.Flow):
		return v.decideHeaderPort(snap, s, q)
	case snap.Ingress && p != nil && p.TakesProxyHeader(s.ID, q.Flow):
		return decideProxyPort(snap, q)
	case snap.Ingress && (p == nil || p.HasRules(s.ID)):
		return decideIngress(snap, p, s, q)
	case p == nil:
		return firewall.Unknown
	case s.Header.covers(q.Flow) && !p.HasRules(s.ID):
		return firewall.Deny
	default:
		return p.Decide(snap, s.ID, q)
	}
}

// decideIngress accepts only flows that may have arrived at a published port. Tasks of other services are on the ingress
// network too. p may be nil.
func decideIngress(snap *directory.Snapshot, p *policy.Policy, s *Service, q firewall.Query) firewall.Verdict {
	ep := snap.Endpoints.At(q.Remote.Addr())
	isPublished := slices.ContainsFunc(s.Published, func(port directory.Port) bool {
		return q.AnyPort || q.Protocol == port.Protocol.Number() && q.Local.Port() == port.Target
	})
	switch {
	case !isPublished, ep != nil && ep.ServiceID != "" && ep.ServiceID != s.ID:
		return firewall.Deny
	case p == nil, q.AnyPort, !p.LimitsPublished(s.ID, q.Protocol, q.Local.Port()):
		return firewall.Allow
	case ep == nil:
		return firewall.Unknown
	case ep.NamesClients, ep.ServiceID == s.ID:
		return firewall.Allow
	}
	return firewall.Deny // Docker's load balancer has not checked the client's address
}

// decideVIP decides about a flow at a load balancer. A VIP opens no flows, so the direction does not matter.
func (v *view) decideVIP(snap *directory.Snapshot, q firewall.Query) firewall.Verdict {
	s := snap.VIPs.At(q.Local.Addr())
	if s == nil || q.OwnReset { // the backend's node may have ended the connection before this filter knew it
		return firewall.Ignore
	}
	switch p := v.policyOf(s.ID); {
	case v.hasHeaderPort(s.ID, q.Flow) && (p == nil || !p.HasRules(s.ID)):
		return firewall.Deny // the tasks of this node trust their balancer; those of other nodes refuse it themselves
	case !v.hasRules:
		return firewall.Ignore
	case p == nil:
		return firewall.Unknown
	case snap.Ingress && p.HasRules(s.ID):
		return firewall.Deny // published ports do not use the VIP
	default:
		return p.Decide(snap, s.ID, q)
	}
}

// Connections implements [firewall.Rules].
func (r *portRules) Connections() (flows []firewall.Flow) {
	snap := r.enforcer.networks.Load(r.at.networkID)
	if snap == nil {
		return nil
	}
	if r.balancer != nil {
		return slices.DeleteFunc(r.balancer.connections(), func(f firewall.Flow) bool { return f.Local.Addr() == r.at.addr })
	}
	for _, l := range r.limits {
		if l.connections != nil {
			flows = append(flows, l.connections()...)
		}
	}
	for _, s := range r.services {
		if s.Connections != nil {
			flows = append(flows, s.Connections()...)
		}
	}
	flows = slices.DeleteFunc(flows, func(f firewall.Flow) bool { return !snap.Contains(f.Remote.Addr()) || f.Remote.Addr() == r.at.addr })
	for i, f := range flows { // on the ingress network a socket may have the task's alias
		flows[i].Local = netip.AddrPortFrom(r.at.addr, f.Local.Port())
	}
	return flows
}
