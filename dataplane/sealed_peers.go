package dataplane

import (
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/dataplane/udp"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// A sealedPeer is another node on the encrypted networks with one cipher policy.
// Packets go to the address of its session, so nothing is sent without a session.
type sealedPeer struct {
	crypto  *crypto.Peer
	vtep    netip.Addr           // from gossip, for Stats; guarded by Switch.mu
	traffic []traffic            // by shard
	path    atomic.Pointer[path] // nil: none; see addSealedPeersLocked
	addr    atomic.Pointer[udp.Addr]
	pending pendingSession
	pathMTU atomic.Pointer[pathMTU] // nil unless the underlay refused packets as too big
}

// A pathMTU is the MTU of the path to a node.
type pathMTU struct {
	mtu   int // bytes, of the inner packet
	until time.Time
}

// pathMTUTTL is how long a path MTU is used (RFC 1191 §6.3).
const pathMTUTTL = 10 * time.Minute

func (p *sealedPeer) setMTU(mtu int, now time.Time) {
	p.pathMTU.Store(&pathMTU{mtu: mtu, until: now.Add(pathMTUTTL)})
}

// mtu returns the size of the largest inner packet for p on a network with an MTU.
func (p *sealedPeer) mtu(network int) int {
	if path := p.path.Load(); path != nil {
		network = path.innerMTU(network, encap.SealedOverhead)
	}
	if m := p.pathMTU.Load(); m != nil && m.mtu < network && time.Now().Before(m.until) {
		return m.mtu
	}
	return network
}

// addrFor returns the address of p in session, with a port.
func (p *sealedPeer) addrFor(session *crypto.Session, port uint16) *udp.Addr {
	addr := session.Addr()
	if a := p.addr.Load(); a != nil && a.AddrPort().Addr() == addr {
		return a
	}
	a := udp.NewAddr(netip.AddrPortFrom(addr, port))
	p.addr.Store(a)
	return a
}

// addSealedPeersLocked adds the nodes with which sealed packets are exchanged: all nodes of an
// encrypted network, and on a plain one those that have a path or seal (sealed_public.go).
//
// A node has a path, which package nattraversal maintains, for NAT traversal and for path probes. Probes are
// sealed, so even a node that gets plain VXLAN needs a sealedPeer for them. Paths are keyed by VTEP, and several
// identities may name one VTEP. Without NAT, an identity gets no path if gossip has another name at its VTEP.
func (n *network) addSealedPeersLocked(s *Switch) {
	n.sealedPeers = make(map[*crypto.Peer]*sealedPeer)
	n.from.owners = make(map[string]*sealedPeer)
	n.from.withPath = make(map[netip.Addr]*sealedPeer)
	policy := PolicyOf(n.snap.Cipher)
	for id, identity := range n.snap.Identities {
		crosses := s.crosses(identity.VTEP)
		// An earlier node at the same address may still have a record.
		name, member := n.snap.Peers[identity.VTEP]
		// After a restart a member has no name until gossip has it again.
		unnamed := member && name == "" && s.needsProbe(identity.VTEP)
		mayBeCurrent := !member || name == identity.Name || unnamed
		probed := s.watcher != nil && mayBeCurrent
		hasPath := crosses || probed
		needsSession := n.snap.Encrypted || hasPath || n.sealsWith(identity)
		if !s.foreign(identity.VTEP) || !needsSession {
			continue
		}
		p := s.sealedPeerLocked(id, policy)
		p.vtep = identity.VTEP
		n.sealedPeers[p.crypto] = p
		if n.snap.Encrypted || crosses {
			n.from.owners[id] = p
		}
		if hasPath && (n.from.withPath[identity.VTEP] == nil || member) {
			n.from.withPath[identity.VTEP] = p
		}
	}
}

func (n *network) sealsWith(node directory.Identity) bool {
	p := n.from.sealedTo[node.VTEP]
	return p != nil && p.crypto.NodeID() == node.NodeID
}

// PolicyOf returns the cipher policy for a network with the option c.
func PolicyOf(c directory.Cipher) crypto.Policy {
	switch c {
	case directory.ChaCha20Poly1305:
		return crypto.OnlyChaCha20Poly1305
	case directory.AES256GCM:
		return crypto.OnlyAES256GCM
	}
	return crypto.Auto
}

// sealedPeerLocked returns the node with an ID, for networks with a policy. s.mu is held.
func (s *Switch) sealedPeerLocked(id string, policy crypto.Policy) *sealedPeer {
	handle := s.sessions.Peer(id, policy)
	p := s.sealedPeers[handle]
	if p == nil {
		p = &sealedPeer{crypto: handle, traffic: make([]traffic, len(s.epochs))}
		s.sealedPeers[handle] = p
	}
	return p
}

// removeSealedPeersLocked removes the nodes that are on no network of t. s.mu is held.
func (s *Switch) removeSealedPeersLocked(t *table) {
	used := make(map[*crypto.Peer]bool, len(s.sealedPeers))
	for _, n := range t.networks {
		for handle := range n.sealedPeers {
			used[handle] = true
		}
	}
	for handle, p := range s.sealedPeers {
		if !used[handle] {
			// A worker may still use a table that contains the node.
			for _, f := range p.pending.close() {
				f.account.ledgers[0].drop(DropNoSession, f.packets)
			}
			delete(s.sealedPeers, handle)
		}
	}
}
