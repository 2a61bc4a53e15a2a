package dataplane

import (
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/host/netmon"
	"github.com/ovnd/ovnd/internal/model/directory"
)

/* Plain networks on public paths

Routes to a node with which this one seals (directory.Sealing) name the node, as on an encrypted network, so they
cannot lead to plain.go. Until gossip brings a node's identity, its routes name nothing and packets wait.

A private address does not make the way private: without a route to it, packets follow the default route. So they
are sealed until a probe has come back on the native route, unless the peer is on one of this machine's links. */

// sealingCost is how many bytes a sealed datagram has more than VXLAN.
const sealingCost = encap.SealedOverhead - encap.PlainOverhead

// sealings returns the peers of a plain network with which VXLAN must not be exchanged. Those behind NAT have
// none anyway.
func (s *Switch) sealings(snap *directory.Snapshot) map[netip.Addr]directory.PeerSealing {
	if s.sessions == nil {
		return nil
	}
	all := snap.Sealings(s.vtep, s.cfg.Seal)
	for addr, peer := range all {
		onLink := peer.Sealing == directory.AwaitsProbe && !s.needsProbe(addr)
		if onLink || peer.Sealing == directory.Exposed || !s.foreign(addr) || s.crosses(addr) {
			delete(all, addr)
		}
	}
	return all
}

// needsProbe reports whether a probe has to show that the way to a VTEP is private, before VXLAN takes it.
func (s *Switch) needsProbe(vtep netip.Addr) bool {
	if s.cfg.Seal != directory.SealPublic || s.cfg.SeparateVTEP || s.watcher == nil || s.crosses(vtep) {
		return false
	}
	return directory.IsPrivate(s.vtep) && directory.IsPrivate(vtep) && !netmon.OnPrivateLink(s.local.Addr(), vtep)
}

// addSealingsLocked finds the nodes with which a plain network seals although no NAT lies between.
func (n *network) addSealingsLocked(s *Switch) {
	for addr, peer := range s.sealings(n.snap) {
		if n.from.sealedTo == nil {
			n.from.sealedTo = make(map[netip.Addr]*sealedPeer)
		}
		n.from.sealedTo[addr] = nil
		if peer.Sealing == directory.Sealed {
			n.from.sealedTo[addr] = s.sealedPeerLocked(peer.NodeID, PolicyOf(n.snap.Cipher))
		}
	}
}

// Seals reports whether the packets of a network to a VTEP are sealed now, or wait until they can be.
func (s *Switch) Seals(networkID string, vtep netip.Addr) bool {
	t := s.table.Load()
	n := t.networks[networkID]
	if n == nil {
		return false
	}
	_, sealed := n.from.sealedTo[vtep]
	if p := t.paths[vtep]; p != nil {
		sealed = sealed || p.mode.Load() == modeDetour || p.noVXLAN.Load()
	}
	return sealed || n.snap.Encrypted || s.crosses(vtep)
}

// sealedMTU returns the size of the largest inner packet for a node. The MTU of a plain network leaves room for
// VXLAN alone; paths through NAT have their own limit.
func (n *network) sealedMTU(to *sealedPeer) int {
	if n.snap.Encrypted || to.onDetour() {
		return to.mtu(n.mtu)
	}
	return to.mtu(n.mtu - sealingCost)
}

func (p *sealedPeer) onDetour() bool {
	path := p.path.Load()
	return path != nil && path.mode.Load() == modeDetour
}

// tooBigBySealing reports whether a packet exceeds mtu only because it is sealed, and nothing would send it again.
// Such a packet is fragmented in spite of DF: its network has promised to carry it.
func (p *packet) tooBigBySealing(mtu int) bool {
	to := p.to.via.node
	return to != nil && !p.net.snap.Encrypted && !to.onDetour() && p.ip.Protocol != encap.ProtocolTCP && p.plan.Len() <= mtu+sealingCost
}

// awaitKey keeps a packet until gossip has said whether its destination's node can seal.
func (f *forwarder) awaitKey(p *packet) {
	if !p.net.keyless.enqueue(p, sessionTimeout) {
		f.dropPacket(p, DropHoldFull)
		return
	}
	f.sw.retryAfterChange(p.net)
}

// retryKeyless forwards the packets of a network that no longer wait for a node's key.
func (r *retrier) retryKeyless(n *network, now time.Time) {
	ready := func(f *sessionFrame) bool {
		p, ok := n.reread(f)
		return !ok || !p.to.awaitsKey || now.After(f.until)
	}
	for _, f := range n.keyless.take(ready) {
		p, ok := n.reread(&f)
		if !ok || p.to.via == (nextHop{}) {
			n.ledgers[r.shard].drop(DropNoSession, f.packets)
			continue
		}
		p.delivery.Resume()
		r.nextHop(&p)
	}
}
