package access

import (
	"net/netip"

	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// Explain names the rule that refuses flows from an address to an endpoint or a VIP of a network, or returns "".
// protocol is the number in the IP header.
func (e *Enforcer) Explain(networkID string, protocol uint8, from netip.Addr, to netip.AddrPort) string {
	snap := e.networks.Load(networkID)
	if snap == nil {
		return ""
	}
	f := firewall.Flow{Protocol: protocol, Local: to, Remote: netip.AddrPortFrom(from, 0), Inbound: true}
	return e.Policy().Explain(snap, serviceAt(snap, to.Addr()), f)
}

// Denies reports whether the rules refuse a flow of a port of this node, there or at the flow's other end. It does
// not block.
func (e *Enforcer) Denies(networkID string, f firewall.Flow) bool {
	v, snap := e.view.Load(), e.networks.Load(networkID)
	if snap == nil {
		return false
	}
	if r := v.ports[portAddr{networkID, f.Local.Addr()}]; r != nil && r.Decide(firewall.Query{Flow: f, Late: true}) == firewall.Deny {
		return true
	}
	if !f.Inbound {
		f.Local, f.Remote = f.Remote, f.Local
	}
	return v.policy.Decide(snap, serviceAt(snap, f.Local.Addr()), firewall.Query{Flow: f, Late: true}) == firewall.Deny
}

// ServiceAt returns the ID of the service that has a VIP or an endpoint on a network, or "".
func (e *Enforcer) ServiceAt(networkID string, addr netip.Addr) string {
	if snap := e.networks.Load(networkID); snap != nil {
		return serviceAt(snap, addr)
	}
	return ""
}

// serviceAt returns the ID of the service that has a VIP or an endpoint, or "".
func serviceAt(snap *directory.Snapshot, addr netip.Addr) string {
	if s := snap.VIPs.At(addr); s != nil {
		return s.ID
	}
	if ep := snap.Endpoints.At(addr); ep != nil {
		return ep.ServiceID
	}
	return ""
}
