package dataplane

import (
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/dataplane/udp"
	"github.com/ovnd/ovnd/discovery/directory"
	"github.com/ovnd/ovnd/encap"
)

// A sealedPeer is another node on the encrypted networks with one cipher policy.
// Packets go to the address of its session, so nothing is sent without a session.
type sealedPeer struct {
	crypto  *crypto.Peer
	vtep    netip.Addr           // from gossip, for Stats; guarded by Switch.mu
	traffic []traffic            // by shard
	path    atomic.Pointer[path] // nil: NAT does not separate the node from this one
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
	if p.path.Load() != nil {
		network = min(network, natMTU)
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

// addSealedPeersLocked adds the nodes to which packets are sealed: all nodes of an encrypted network,
// and on a plain one those that NAT separates from this node.
func (n *network) addSealedPeersLocked(s *Switch) {
	n.sealedPeers = make(map[*crypto.Peer]*sealedPeer)
	n.from.owners = make(map[string]*sealedPeer)
	n.from.behindNAT = make(map[netip.Addr]*sealedPeer)
	policy := PolicyOf(n.snap.Cipher)
	for id, identity := range n.snap.Identities {
		crosses := s.crosses(identity.VTEP)
		if !s.foreign(identity.VTEP) || !n.snap.Encrypted && !crosses {
			continue
		}
		p := s.sealedPeerLocked(id, policy)
		p.vtep = identity.VTEP
		if crosses {
			path := s.path(identity.VTEP)
			path.addPeer(p)
			p.path.Store(path)
			n.from.behindNAT[identity.VTEP] = p
		} else {
			p.path.Store(nil)
		}
		n.sealedPeers[p.crypto], n.from.owners[id] = p, p
	}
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
	s.removePaths(used)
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

// SendControl sends a session message to a node's data port. It is
// [crypto.Config].Send, and does not keep b.
func (s *Switch) SendControl(to netip.Addr, b []byte) { s.control.send(to, b) }

// SessionsChanged tells the switch that a session began or ended, so that packets
// waiting for one are sent. It does not block. Use it as [crypto.Config].Changed.
func (s *Switch) SessionsChanged() { s.retrier.retrySoon() }

// A control sends messages of sessions and about paths, which belong to no network.
type control struct {
	sw    *Switch
	shard int // index of its counters

	mu     sync.Mutex
	sender *udp.Sender
}

// send sends a message to the node of a VTEP.
func (c *control) send(to netip.Addr, b []byte) {
	switch {
	case !c.sw.foreign(to):
	case c.sw.crosses(to):
		c.sendTo(to, c.sw.path(to).direct.Load(), b)
	default:
		c.sendFrom(0, udp.NewAddr(netip.AddrPortFrom(to, c.sw.cfg.PeerPort)), b)
	}
}

// sendTo sends a message to a node behind NAT: to an address, or by a relay if to is nil.
func (c *control) sendTo(vtep netip.Addr, to *udp.Addr, b []byte) (ok bool) {
	if to != nil {
		return c.sendFrom(c.sender.DataPort(), to, b) //lockcheck:ignore the port never changes
	}
	l := &c.sw.strays[c.shard]
	l.originated.add(1, len(b))
	if !c.sw.traversal.Relay(vtep, b) {
		l.drop(DropNoRelay, 1)
		return false
	}
	l.wireOut.add(1, len(b))
	return true
}

// sendFrom sends a message from a source port.
func (c *control) sendFrom(port int, to *udp.Addr, b []byte) (ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	l := &c.sw.strays[c.shard]
	l.originated.add(1, len(b))
	if _, err := c.sender.Send(to, port, b, len(b), encap.ECNNotECT); err != nil {
		l.drop(sendDrop(err), 1)
		return false
	}
	l.wireOut.add(1, len(b))
	return true
}
