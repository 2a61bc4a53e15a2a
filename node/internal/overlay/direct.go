package overlay

import (
	"net"
	"net/netip"
	"slices"
)

// GossipAddr returns the TCP address of another node's gossip. ok is false if NAT is in the way, or if the node wants its
// data on another address.
func (m *Membership) GossipAddr(nodeID string) (addr netip.AddrPort, ok bool) {
	_, snap := m.IngressBalancer()
	if snap == nil {
		return addr, false
	}
	node, known := snap.Identities[nodeID]
	ok = known && !m.traverse.Crosses(node.VTEP) && slices.Contains(m.Reached(), node.VTEP)
	return netip.AddrPortFrom(node.VTEP, m.traverse.gossipPort), ok
}

// AcceptTLS implements discovery.Link. Connections that [Host.TakeTLS] leaves are the relay's.
func (t *traversal) AcceptTLS(conn net.Conn) {
	if conn = t.host.TakeTLS(conn); conn != nil {
		t.Traversal.AcceptTLS(conn)
	}
}
