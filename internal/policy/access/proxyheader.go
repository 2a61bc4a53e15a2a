package access

import (
	"net/netip"
	"slices"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
)

/* Who gets a PROXY header

A server that expects the header believes whoever writes it. So a client must never reach such a server unless ovnd's
header comes first. The service's label cannot decide that: during an update its old and new tasks differ. Each task's
node therefore knows whether the task expects the header, and three steps rely on that:

	the task's node   announces it in the task's endpoint record, and refuses other clients at the port (HeaderPorts)
	the balancer      writes a header for such a task, and marks the SYN with firewall.HeaderFollows
	the task's node   refuses a SYN without the mark

The mark is for a balancer whose gossip lags. It may take a new task for an old one that had the same address, as the
tasks of a stable slot do. */

// HeaderPorts are the ports at which one task expects the PROXY protocol, whatever its service's label says now.
type HeaderPorts struct {
	// TCP are the ports, in ascending order.
	TCP []uint16
	// MarkedFrom is the time from which connections need the mark. It is zero for a task that has expected the header from
	// its start. If a running task begins to expect it, balancers need a moment to learn that.
	MarkedFrom time.Time
}

// covers reports whether the local end of a flow is one of the ports. h may be nil.
func (h *HeaderPorts) covers(f firewall.Flow) bool {
	if h == nil || f.Protocol != encap.ProtocolTCP {
		return false
	}
	_, found := slices.BinarySearch(h.TCP, f.Local.Port())
	return found
}

// headerPortsLocked returns the PROXY protocol ports of this node's tasks, by service ID.
func (e *Enforcer) headerPortsLocked() map[string][]*HeaderPorts {
	byService := make(map[string][]*HeaderPorts)
	for _, p := range e.ports {
		for _, s := range p.services {
			if s.Header != nil {
				byService[s.ID] = append(byService[s.ID], s.Header)
			}
		}
	}
	return byService
}

// hasHeaderPort reports whether a task of a service on this node expects the header at the local port of a flow.
func (v *view) hasHeaderPort(serviceID string, f firewall.Flow) bool {
	return slices.ContainsFunc(v.headerPorts[serviceID], func(h *HeaderPorts) bool { return h.covers(f) })
}

// decideProxyPort accepts only the load balancers that can write the header of the PROXY protocol. Others would pass on a
// header that their client has written. So would any balancer for a client of the VIP.
func decideProxyPort(snap *directory.Snapshot, q firewall.Query) firewall.Verdict {
	switch ep := snap.Endpoints.At(q.Remote.Addr()); {
	case ep == nil:
		return firewall.Unknown
	case ep.NamesClients && (!q.Client.IsValid() || q.Client == firewall.HeaderFollows):
		return firewall.Allow
	}
	return firewall.Deny
}

// decideHeaderPort is decideProxyPort for a task that expects the header. The balancer also has to write one.
func (v *view) decideHeaderPort(snap *directory.Snapshot, s *Service, q firewall.Query) firewall.Verdict {
	verdict := decideProxyPort(snap, q)
	// A restarted node has forgotten the marks of open connections.
	if verdict != firewall.Allow || q.Client == firewall.HeaderFollows || q.Open {
		return verdict
	}
	if label := v.clientAddress(s.ID); label != nil && *label != directory.ClientAddressProxy {
		return firewall.Deny // a balancer that sets no mark follows the label, and so writes no header
	}
	if time.Now().After(s.Header.MarkedFrom) && isOnOtherNode(snap, snap.Endpoints.At(q.Remote.Addr())) {
		return firewall.Deny
	}
	return firewall.Allow
}

// isOnOtherNode reports whether a load balancer is on another node of ovnd. Only such balancers need the mark.
func isOnOtherNode(snap *directory.Snapshot, balancer *directory.Endpoint) bool {
	for _, node := range snap.Identities {
		if node.VTEP == balancer.VTEP {
			return true
		}
	}
	return false
}

// clientAddress returns a service's label ovnd.client-address, or nil if no manager has sent it.
func (v *view) clientAddress(serviceID string) *directory.ClientAddress {
	if s := v.service(serviceID); s != nil {
		return s.ClientAddress
	}
	return nil
}

// ClientAddress returns the last known value of a service's label ovnd.client-address. If no manager has sent it, the
// service's tasks may have announced it.
func (e *Enforcer) ClientAddress(serviceID string) (mode directory.ClientAddress) {
	if label := e.view.Load().clientAddress(serviceID); label != nil {
		return *label
	}
	for _, snap := range e.networks.Networks() {
		if s := snap.Services.At(serviceID); s != nil {
			for _, ep := range s.Candidates() {
				mode = max(mode, ep.ClientAddress)
			}
		}
	}
	return mode
}

// ClientAddressOfTask returns the value of the label ovnd.client-address that a running task has to follow now. have is the
// value that it has followed so far. A task that an update is going to replace keeps its header, or its lack of one. So
// does a task that is newer than the node's policy.
func (e *Enforcer) ClientAddressOfTask(serviceID string, specVersion uint64, have directory.ClientAddress) directory.ClientAddress {
	s := e.current(serviceID)
	if s.ClientAddress == nil {
		return have
	}
	changesHeader := (*s.ClientAddress == directory.ClientAddressProxy) != (have == directory.ClientAddressProxy)
	if changesHeader && !s.HeaderLabelApplies(specVersion) {
		return have
	}
	return *s.ClientAddress
}

// MayTakeHeader reports whether a service has the label for the PROXY protocol, or a task on this node that still expects it.
func (e *Enforcer) MayTakeHeader(serviceID string) bool {
	return len(e.view.Load().headerPorts[serviceID]) > 0 || e.ClientAddress(serviceID) == directory.ClientAddressProxy
}

// HeaderFor implements [firewall.PublishedRules].
func (e *Enforcer) HeaderFor(to clientaddr.Backend, client, server netip.AddrPort) []byte {
	known := e.view.Load().service(to.ServiceID)
	if !e.takesHeader(to, known) {
		return nil
	}
	view := to.View
	if view.Subnets == nil && known != nil { // guests announce none
		view.Subnets = known.Subnets
	}
	return clientaddr.ProxyHeader(netip.AddrPortFrom(view.Show(client.Addr()), client.Port()), server)
}

// takesHeader reports whether a backend gets a header. known is its service in the policy, or nil.
//
// After an update of the label alone, either gossip or the policy may lag. A header too many only fails a request, while
// a missing one lets the client write its own. So one source of the two is enough.
func (e *Enforcer) takesHeader(to clientaddr.Backend, known *policy.Service) bool {
	if to.SpecVersion == 0 {
		return e.ClientAddress(to.ServiceID) == directory.ClientAddressProxy
	}
	hasLabel := known != nil && known.ClientAddress != nil && *known.ClientAddress == directory.ClientAddressProxy
	return to.ExpectsHeader || hasLabel && known.HeaderLabelApplies(to.SpecVersion)
}
