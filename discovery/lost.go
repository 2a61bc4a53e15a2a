package discovery

import (
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
)

/* Endpoints of silent nodes

When gossip loses a node, its endpoints leave the snapshot, so that new connections and datagrams go to other tasks. But
the tasks may still run, and this node may be the one that is cut off. So such endpoints count as lost, not as ended,
and load balancers keep their idle connections (see [directory.Snapshot.Lost]).

An endpoint stops being lost when its node has been back in gossip for deleteDelay, which is enough to announce it again.
It also stops when another endpoint has its address, when the managers remove its node, and after lostTTL. */

// lostTTL is how long an endpoint counts as lost if its node never returns.
const lostTTL = 24 * time.Hour

// lostEndpoints has the endpoints that gossip has deleted together with their node.
type lostEndpoints struct {
	lost      map[netip.Addr]*lostEndpoint
	lostIDs   directory.Map[netip.Addr, string] // lost, for snapshots
	returning bool                              // the node of a lost endpoint is back in gossip
}

type lostEndpoint struct {
	vtep   netip.Addr
	nodeID string    // "": unknown
	since  time.Time // when gossip deleted the endpoint
	backAt time.Time // the first tick with its node back in gossip; zero: the node is away
}

// noteLost records that an endpoint is about to be deleted although its node has not withdrawn it.
func (n *network) noteLost(id string, p *locationRecord) {
	e := &lostEndpoint{vtep: p.vtep, since: time.Now()}
	if i := n.identityAt(p.vtep); i != nil {
		e.nodeID = i.NodeID
	}
	n.lost[p.addr], n.lostIDs = e, n.lostIDs.With(p.addr, id)
}

// identityAt returns the identity of the node with a VTEP, or nil.
func (n *network) identityAt(vtep netip.Addr) *identity {
	for _, i := range n.identities {
		if i.VTEP == vtep {
			return i
		}
	}
	return nil
}

// noteIfLost examines an endpoint whose location gossip has deleted. delayed is the result of delayDelete, which does
// not recognise a node whose VTEP differs from its gossip address.
func (n *network) noteIfLost(id string, delayed bool, active func(name string) bool) {
	p := n.locationInForce(n.remote[id])
	if p == nil {
		return
	}
	if i := n.identityAt(p.vtep); delayed || i != nil && !active(i.Name) {
		n.noteLost(id, p)
	}
}

// expireLost removes the endpoints that no longer count as lost, and reports whether there were any. nodes are the
// nodes in gossip.
func (n *network) expireLost(nodes []Node, now time.Time) (changed bool) {
	n.returning = false
	if len(n.lost) == 0 {
		return false
	}
	isBack := make(map[netip.Addr]bool, len(nodes))
	for _, node := range nodes {
		isBack[node.Addr] = true
		if i := n.identities[node.Name]; i != nil {
			isBack[i.VTEP] = true
		}
	}
	for addr, e := range n.lost {
		if !isBack[e.vtep] {
			e.backAt = time.Time{}
		} else if n.returning = true; e.backAt.IsZero() {
			e.backAt = now
		}
		ep := n.builder.Get(addr)
		taken := ep != nil && ep.ID != n.lostIDs.At(addr)
		returned := isBack[e.vtep] && now.Sub(e.backAt) >= n.deleteDelay
		if taken || returned || n.self.trust.isRemoved(e.nodeID) || now.Sub(e.since) >= lostTTL {
			delete(n.lost, addr)
			n.lostIDs, changed = n.lostIDs.Without(addr), true
		}
	}
	return changed
}
