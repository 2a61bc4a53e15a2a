package gateway

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy/access"
)

// This file gives a guest's ports their rules. While a guest is in a service's place, all its addresses count
// as that service: the manager cannot know at which of them the program listens.

// guard applies the invitation's limits and the rules of replaced services to a new endpoint, before its port
// exists. The caller must call unguard.
func (s *session) guard(ep *endpoint) {
	ep.unprotect = make(map[string]func())
	s.limit(ep)
	for _, r := range s.replacements {
		s.protect(ep, r)
	}
}

// limit replaces an endpoint's limits by those of the session's invitation. They also end the open connections that
// the guest is known to have opened against them.
func (s *session) limit(ep *endpoint) {
	if ep.unlimit != nil {
		defer ep.unlimit() // last, so that the port is never without limits
		ep.unlimit = nil
	}
	if inv := s.inv(); inv.limited() {
		allows := func(q firewall.Query) bool { return inv.allows(s.g.cfg.Store.Load(ep.network.ID), q) }
		forbidden, renewed := slices.Clip(ep.forbidden), ep.renewed
		connections := func() []firewall.Flow {
			if renewed {
				return slices.Concat(forbidden, ep.ownConnections())
			}
			return forbidden
		}
		ep.unlimit = s.g.cfg.Networks.Rules().LimitOpen(ep.network.ID, ep.addr.Addr(), allows, connections)
	}
}

func (ep *endpoint) unguard() {
	if ep.unlimit != nil {
		ep.unlimit()
	}
	for id := range ep.unprotect {
		ep.liftRules(id)
	}
}

// protect applies a service's rules to an endpoint, if that is on one of the service's networks.
func (s *session) protect(ep *endpoint, r *Replacement) {
	service := &r.service
	i := slices.IndexFunc(r.proxies, func(p *proxy) bool { return p.network.ID == ep.network.ID })
	if i < 0 {
		return
	}
	ep.standsFor.Store(&service.Name)
	ep.unprotect[service.ID] = s.g.cfg.Networks.Rules().Protect(ep.network.ID, ep.addr.Addr(), access.Service{
		ID: service.ID, HadRules: service.HasRules, Connections: ep.connections, Serves: r.leadsTo, Proxy: r.proxies[i].record.Addr,
	})
}

// leadsTo reports whether the replacement sends clients to the local end of a guest's flow.
func (r *Replacement) leadsTo(f firewall.Flow) bool {
	taken := r.ports.Load().TCP
	if f.Protocol == encap.ProtocolUDP {
		taken = r.ports.Load().UDP
	}
	hasPort := taken == nil || slices.Contains(taken, f.Local.Port())
	return f.Local.Addr() == r.target && hasPort
}

func (ep *endpoint) connections() []firewall.Flow {
	return slices.DeleteFunc(ep.conns.Flows(), func(f firewall.Flow) bool { return f.Local.Addr() != ep.addr.Addr() })
}

// ownConnections is like connections, but takes the guest for the opener if that is unknown, as after a move. Otherwise
// no limit would end such a connection.
func (ep *endpoint) ownConnections() []firewall.Flow {
	flows := ep.connections()
	for i := range flows {
		flows[i].OpenerUnknown = false
	}
	return flows
}

// expectOpened notes which connections the guest opened before this session, for the flow log and for endForbidden.
func (s *session) expectOpened(list []wire.Connection) {
	for _, c := range list {
		if ep := (*s.ports.Load())[c.From.Addr()]; ep != nil && s.reported < wire.MaxConns {
			flow := firewall.Flow{Protocol: encap.ProtocolTCP, Local: c.From, Remote: c.To}
			ep.meter.Expect(flow)
			ep.opened, s.reported = append(ep.opened, flow), s.reported+1
		}
	}
	s.endForbidden()
}

// endForbidden ends the connections from before this session that its invitation does not allow. The invitation may
// have changed while the guest had no link, and the port's filter cannot tell such connections from incoming ones.
// A server that gossip has not brought yet may be an allowed one, so its connections wait for a later call.
func (s *session) endForbidden() {
	inv := s.inv()
	if !inv.limited() {
		return
	}
	for _, ep := range s.endpoints {
		snap, before := s.g.cfg.Store.Load(ep.network.ID), len(ep.forbidden)
		ep.opened = slices.DeleteFunc(ep.opened, func(f firewall.Flow) bool {
			isForbidden := snap != nil && snap.Endpoints.At(f.Remote.Addr()) != nil && !inv.allows(snap, firewall.Query{Flow: f})
			if isForbidden {
				ep.forbidden = append(ep.forbidden, f)
			}
			return isForbidden
		})
		if len(ep.forbidden) > before {
			s.limit(ep)
		}
	}
}

func (ep *endpoint) liftRules(serviceID string) {
	if release := ep.unprotect[serviceID]; release != nil {
		delete(ep.unprotect, serviceID)
		release()
	}
	if len(ep.unprotect) == 0 {
		ep.standsFor.Store(nil)
	}
}

// explain names the rule that refuses a flow from one of the guest's endpoints, or returns "".
func (s *session) explain(req *wire.Explain) string {
	ep := s.endpoints[req.Endpoint]
	if ep == nil || !req.To.Addr().Is4() {
		return ""
	}
	if why := s.inv().explain(s.g.cfg.Store.Load(ep.network.ID), req.Protocol, req.To); why != "" {
		return why
	}
	return s.g.cfg.Networks.Rules().Explain(ep.network.ID, req.Protocol, ep.addr.Addr(), req.To)
}

// explain says that the invitation does not allow a flow, or returns "".
func (i *invitation) explain(snap *directory.Snapshot, protocol uint8, to netip.AddrPort) string {
	if i.allows(snap, firewall.Query{Protocol: protocol, Remote: to}) {
		return ""
	}
	return fmt.Sprintf("invitation %s allows only %s: ask for one with another --allow", i.Name, strings.Join(i.grantTexts(), ", "))
}
