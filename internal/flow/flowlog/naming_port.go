package flowlog

import (
	"cmp"
	"net/netip"
	"strings"
	"sync"

	"github.com/ovnd/ovnd/internal/flow/flowtrack"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/packet/ip6"
)

// A PortNamer names the flows of one port of the switch. It implements Namer.
type PortNamer struct {
	Owner     *Owner // nil: a load balancer, which has the VIPs
	NetworkID string
	Addr      netip.Addr
	Store     *directory.Store // lacks the gateway bridge
	VTEP      netip.Addr       // of this node
	// Forbids reports whether a flow on the network is forbidden.
	Forbids func(networkID string, f flowtrack.Flow) bool
	// Leaves reports whether the gateway would pass a flow on to the outside. It is nil on other networks.
	Leaves func(protocol uint8, to netip.AddrPort) bool

	mu      sync.Mutex
	nodeIDs map[string]string // by gossip name, of the clients' nodes
}

// Edge implements Namer.
func (p *PortNamer) Edge(f flowtrack.Flow) (Edge, bool) {
	snap := p.Store.Load(p.NetworkID)
	switch {
	case f.Inbound:
		return p.inbound(snap, f)
	case p.Owner == nil || p.Owner.Forwards:
		return Edge{}, false
	}
	e := p.outbound(snap, f)
	e.Note = p.Owner.Probes.take(snap, f.Protocol, f.Remote)
	return e, true
}

func (p *PortNamer) outbound(snap *directory.Snapshot, f flowtrack.Flow) Edge {
	if snap.IsGroup(f.Remote.Addr()) {
		e := p.Owner.EdgeTo(f.Remote.Addr().String(), f.Protocol, f.Remote.Port())
		e.Decision.Made = true // it needs no allowed host
		return e
	}
	to, known := p.identityAt(snap, f.Remote.Addr())
	if !known {
		return p.outside(f)
	}
	from := p.Owner.Identity()
	return Edge{From: from.Party, Source: from.Source, To: to.Party, Protocol: f.Protocol, Port: f.Remote.Port()}
}

// outside names a flow to an address without an endpoint. A list of allowed hosts applies only if the gateway would
// pass the flow on.
func (p *PortNamer) outside(f flowtrack.Flow) Edge {
	var name string
	d := Decision{Made: p.Owner.Decide != nil}
	if d.Made && p.Leaves != nil && p.Leaves(f.Protocol, f.Remote) {
		name, d = p.Owner.Decide(f.Protocol, f.Remote)
	} else {
		name = p.Owner.Lookups.NameOf(f.Remote.Addr())
	}
	e := p.Owner.EdgeTo(name, f.Protocol, f.Remote.Port())
	e.Decision = d
	return e
}

// Awaits implements Namer.
func (p *PortNamer) Awaits(addr netip.Addr) bool {
	snap := p.Store.Load(p.NetworkID)
	return snap != nil && snap.VIPs.At(addr) == nil && snap.Endpoints.At(addr) == nil && snap.Contains(addr) && !snap.IsGroup(addr)
}

// inbound names a flow whose client is on another node. The clients of this node are counted at their own ports.
// The sender of multicast counts only the group, so each receiver counts its own flow, which the receiver's rules have
// to allow.
func (p *PortNamer) inbound(snap *directory.Snapshot, f flowtrack.Flow) (e Edge, ok bool) {
	if snap == nil || len(snap.Peers) == 0 { // a network of this node
		return e, false
	}
	client := f.Remote.Addr()
	ep := snap.Endpoints.At(client)
	e = Edge{Protocol: f.Protocol, Port: f.Local.Port()}
	switch {
	case snap.IsGroup(f.Local.Addr()):
	case ep != nil && ep.VTEP == p.VTEP:
		return Edge{}, false
	default:
		e.Origin = p.originOf(snap, ep)
	}
	from, known := p.identityAt(snap, client)
	if !known {
		from = Identity{Party{Name: client.String()}, client.String()}
	}
	e.From, e.Source = from.Party, from.Source
	if p.Owner != nil {
		e.To = p.Owner.Identity().Party
		return e, true
	}
	to, _ := p.identityAt(snap, f.Local.Addr())
	e.To = to.Party
	return e, to.Kind == Service
}

// originOf returns the [Edge.Origin] for a client on another node. ep is nil if gossip does not know it.
func (p *PortNamer) originOf(snap *directory.Snapshot, ep *directory.Endpoint) string {
	if ep == nil && len(snap.StaticVTEPs) > 0 {
		return ""
	}
	if ep == nil {
		return SomeNode
	}
	switch node, known := p.nodeOf(snap, ep); {
	case node.Features.Has(directory.FeatureFlowLog):
		return node.NodeID
	case !known && !snap.Legacy[ep.NodeID]:
		return SomeNode
	}
	return ""
}

// nodeOf returns the identity of another node that has an endpoint.
func (p *PortNamer) nodeOf(snap *directory.Snapshot, ep *directory.Endpoint) (node directory.Identity, known bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if node, known = snap.Identities[p.nodeIDs[ep.NodeID]]; known || snap.Legacy[ep.NodeID] {
		return node, known
	}
	if p.nodeIDs == nil || len(p.nodeIDs) > 2*len(snap.Identities) { // each start of a node has a new name
		p.nodeIDs = make(map[string]string)
	}
	for id, node := range snap.Identities {
		if node.Name == ep.NodeID {
			p.nodeIDs[ep.NodeID] = id
			return node, true
		}
	}
	return node, false
}

// identityAt returns the owner of an address or a VIP on a network. snap may be nil.
func (p *PortNamer) identityAt(snap *directory.Snapshot, addr netip.Addr) (id Identity, known bool) {
	if snap == nil {
		return id, false
	}
	if s := snap.VIPs.At(addr); s != nil {
		return ServiceIdentity(s.Name), true
	}
	switch ep := snap.Endpoints.At(ip6.BridgeAddr(addr)); {
	case ep == nil:
		return id, false
	case ep.ServiceName != "":
		return ServiceIdentity(ep.ServiceName), true
	case ep.Kind == directory.LoadBalancer: // it hides its clients
		node, _ := p.nodeOf(snap, ep)
		id.Party = Party{Kind: Node, Name: cmp.Or(node.Hostname, ep.VTEP.String())}
	case ep.IsGuest(): // only its manager knows the invitation
		hostname, _, _ := strings.Cut(ep.Name, ".")
		id.Party = Party{Kind: Guest, Name: hostname}
	default:
		id = ComposeIdentity(ep.Name, directory.ComposeServiceAt(ep))
	}
	return id, true
}

// Denied implements Namer.
func (p *PortNamer) Denied(f flowtrack.Flow) bool {
	if p.Owner != nil { // the packet may have had the port's alias
		f.Local = netip.AddrPortFrom(p.Addr, f.Local.Port())
	}
	return p.Forbids(p.NetworkID, f)
}
