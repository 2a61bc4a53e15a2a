package access

import (
	"net/netip"
	"slices"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/netutil/clientaddr"
	"github.com/ovnd/ovnd/internal/netutil/ip6"
	"github.com/ovnd/ovnd/internal/packet/firewall"
)

var _ firewall.PublishedRules = (*Enforcer)(nil)

// DecidePublished implements [firewall.PublishedRules].
func (e *Enforcer) DecidePublished(serviceID string, q firewall.Query) firewall.Verdict {
	v := e.view.Load()
	switch p := v.policyOf(serviceID); {
	case p == nil:
		return e.decideUnknownService(v, q)
	case p.AllowsPublished(serviceID, q.Remote.Addr(), q.Protocol, q.Local.Port()):
		return firewall.Allow
	}
	return firewall.Deny
}

// decideUnknownService decides about a published port that gossip has announced before a manager. A swarm
// without rules must work even if no manager ever sends any.
func (e *Enforcer) decideUnknownService(v *view, q firewall.Query) firewall.Verdict {
	switch {
	case v.hasRules && q.Late:
		return firewall.Deny
	case v.hasRules:
		return firewall.Unknown
	case !q.Late && e.expectsNews():
		return firewall.Unknown
	}
	return firewall.Allow
}

// expectsNews reports whether the node follows a manager, or has just begun to look for one.
func (e *Enforcer) expectsNews() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	following := e.lost == nil && time.Since(e.heard) < heartbeat+deliveryTime
	return following || time.Since(e.started) < deliveryTime
}

// NextChange implements [firewall.PublishedRules].
func (e *Enforcer) NextChange() <-chan struct{} { return e.view.Load().replaced }

// ClientAddress returns the last known value of a service's label ovnd.client-address. If no manager has sent it, the
// service's tasks may have announced it.
func (e *Enforcer) ClientAddress(serviceID string) (mode directory.ClientAddress) {
	if p := e.view.Load().policyOf(serviceID); p != nil && p.Service(serviceID).ClientAddress != nil {
		return *p.Service(serviceID).ClientAddress
	}
	for _, snap := range e.networks.Networks() {
		if s := snap.Services.At(serviceID); s != nil {
			for _, ep := range s.Backends {
				mode = max(mode, ep.ClientAddress)
			}
		}
	}
	return mode
}

// ProxyHeader implements [firewall.PublishedRules]. A client gets a stand-in address if its own would have the rights of
// one of the service's networks, or if it is a task whose gateway connects from loopback.
func (e *Enforcer) ProxyHeader(serviceID string, client, server netip.AddrPort) []byte {
	if e.ClientAddress(serviceID) != directory.ClientAddressProxy {
		return nil
	}
	addr, s := client.Addr().Unmap(), e.Policy().Service(serviceID)
	isInside := s != nil && slices.ContainsFunc(s.Subnets, func(subnet netip.Prefix) bool { return subnet.Contains(addr) })
	if isInside || addr == clientaddr.GatewayAddr {
		client = netip.AddrPortFrom(ip6.StandIn(addr), client.Port())
	}
	return clientaddr.ProxyHeader(client, server)
}
