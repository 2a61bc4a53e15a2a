package discovery

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// snapshotState is the state that a network keeps from one snapshot to the next. On a
// plain network the cost of a snapshot depends on the number of changes since the last
// one. On an encrypted network the owner of each address is determined again each time,
// because it also depends on handshakes, nodes that left, and time.
type snapshotState struct {
	builder *directory.Builder
	// On a plain network: claimants has the IDs of the endpoints, including local ones,
	// that claim an address; claimedAddr has the address that each endpoint claims.
	claimants   map[netip.Addr][]string
	claimedAddr map[string]netip.Addr

	// Since the last snapshot:
	changed    map[string]struct{} // IDs of endpoints with new records
	allChanged bool                // any endpoint may have changed
}

func newSnapshotState() snapshotState {
	return snapshotState{builder: directory.NewBuilder(0), changed: make(map[string]struct{}), allChanged: true}
}

// noteChange records that an endpoint has changed.
func (p *snapshotState) noteChange(id string) {
	if !p.allChanged {
		p.changed[id] = struct{}{}
	}
}

// noteAll records that any endpoint may have changed.
func (p *snapshotState) noteAll() {
	p.allChanged = true
	clear(p.changed)
}

// snapshot builds a snapshot of the network. conflicts is the number of endpoints that
// are left out because another one has their address or ID.
func (n *network) snapshot(version uint64) (snap *directory.Snapshot, conflicts int) {
	snap = &directory.Snapshot{
		Version:     version,
		ID:          n.cfg.ID,
		Name:        n.cfg.Name,
		VNI:         n.cfg.VNI,
		Subnets:     n.cfg.Subnets,
		MTU:         n.mtu(),
		Internal:    n.cfg.Internal,
		Attachable:  n.cfg.Attachable,
		Ingress:     n.cfg.Ingress,
		Multicast:   n.opts.Multicast,
		Encrypted:   n.opts.Encrypted,
		Cipher:      n.opts.Cipher,
		Reserved:    n.opts.Reserved,
		Created:     n.cfg.Created,
		Labels:      n.cfg.Labels,
		Options:     n.cfg.Options,
		Groups:      n.groups.others,
		StaticVTEPs: n.opts.StaticVTEPs,
		Lost:        n.lostIDs,
		Ended:       n.endedIDs,
		YoungUntil:  n.learningUntil,
		Answers:     n.answers,

		ServiceNames: n.published.services,
		SlotHosts:    n.published.hosts,
	}
	n.excludeRemoved()
	o, _ := n.updateClaims()
	chosen, conflicts := n.updateEndpoints(o)
	n.builder.Fill(snap)
	if o != nil {
		n.disputes = conflicts
		conflicts += n.waiting
		n.recordHolders(chosen)
	} else {
		n.updateIdentities()
	}
	snap.Identities = n.announced()
	snap.Peers, snap.Legacy = n.peers(), n.legacy
	return snap, conflicts
}

func (n *network) mtu() int {
	// Swarms with nodes behind NAT use IPv4 between the nodes.
	v6 := n.self.vtep.Is6() && !encap.IsNodeAddr(n.self.vtep)
	switch {
	case n.opts.MTU != 0:
		return n.opts.MTU
	case n.opts.Encrypted && v6:
		return encap.DefaultEncryptedMTU6
	case n.opts.Encrypted:
		return encap.DefaultEncryptedMTU
	case v6:
		return encap.DefaultMTU6
	default:
		return encap.DefaultMTU
	}
}

// peers returns the VTEPs of the network: the gossip addresses of its nodes, which are
// also their data path addresses by default, and all VTEPs in endpoint records.
func (n *network) peers() map[netip.Addr]string {
	peers := make(map[netip.Addr]string, len(n.members)+1)
	maps.Copy(peers, n.members)
	for vtep := range n.builder.VTEPs() {
		if _, known := peers[vtep]; !known {
			peers[vtep] = ""
		}
	}
	peers[n.self.vtep] = n.self.name
	return peers
}

// updateEndpoints updates the builder's endpoints. conflicts is the number of endpoints
// that are left out because another one has their address or ID. On an encrypted
// network chosen has the endpoints of other nodes by address. On a plain one o is nil.
func (n *network) updateEndpoints(o *owners) (chosen map[netip.Addr]claim, conflicts int) {
	if o != nil || n.allChanged {
		chosen, conflicts = n.rebuildEndpoints(o)
		if o == nil {
			n.indexClaims()
		}
	} else {
		n.updateChanged()
		conflicts = len(n.claimedAddr) - len(n.claimants)
	}
	n.allChanged = false
	clear(n.changed)
	return chosen, conflicts
}

func (n *network) rebuildEndpoints(o *owners) (chosen map[netip.Addr]claim, conflicts int) {
	chosen, conflicts = n.elect(o)
	all := make(map[netip.Addr]*directory.Endpoint, len(chosen)+len(n.local))
	for addr, c := range chosen {
		all[addr] = c.ep
	}
	for _, ep := range n.local {
		if _, taken := all[ep.Addr]; taken {
			conflicts++
		}
		all[ep.Addr] = &ep
	}
	n.builder.Replace(all)
	return chosen, conflicts
}

// indexClaims records the addresses that all endpoints claim.
func (n *network) indexClaims() {
	n.claimants = make(map[netip.Addr][]string, len(n.remote)+len(n.local))
	n.claimedAddr = make(map[string]netip.Addr, len(n.remote)+len(n.local))
	for id := range n.local {
		n.indexClaim(id)
	}
	for id := range n.remote {
		n.indexClaim(id)
	}
}

// indexClaim records the address that an endpoint claims. It returns the previous and
// the new address; the zero Addr means none.
func (n *network) indexClaim(id string) (before, now netip.Addr) {
	if p := n.locationInForce(n.remote[id]); p != nil {
		now = p.addr
	}
	if ep, ours := n.local[id]; ours {
		now = ep.Addr
	}
	before = n.claimedAddr[id]
	if before == now {
		return before, now
	}
	if before.IsValid() {
		n.claimants[before] = slices.DeleteFunc(n.claimants[before], func(other string) bool { return other == id })
		if len(n.claimants[before]) == 0 {
			delete(n.claimants, before)
		}
	}
	if now.IsValid() {
		n.claimants[now] = append(n.claimants[now], id)
		n.claimedAddr[id] = now
	} else {
		delete(n.claimedAddr, id)
	}
	return before, now
}

// updateChanged updates the owners of those addresses on a plain network that the
// changed endpoints claim or claimed.
func (n *network) updateChanged() {
	affected := make(map[netip.Addr]struct{}, len(n.changed))
	for id := range n.changed {
		before, now := n.indexClaim(id)
		affected[before], affected[now] = struct{}{}, struct{}{}
	}
	delete(affected, netip.Addr{})
	for addr := range affected {
		if ep := n.winner(addr); ep == nil {
			n.builder.Delete(addr)
		} else {
			n.builder.Set(ep)
		}
	}
}

// winner returns the endpoint that gets an address of a plain network: a local one, or
// the one that [network.elect] would choose.
func (n *network) winner(addr netip.Addr) *directory.Endpoint {
	var best claim
	for _, id := range n.claimants[addr] {
		if ep, ours := n.local[id]; ours {
			return &ep
		}
		r := n.remote[id]
		if c := n.claim(id, r.location, &r); best.ep == nil || c.beats(best) {
			best = c
		}
	}
	return best.ep
}
