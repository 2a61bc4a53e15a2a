package discovery

import (
	"maps"
	"net/netip"
	"strings"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
)

/* Endpoints of silent nodes

When gossip loses a node, its endpoints leave the snapshot, so that new connections and datagrams go to other tasks. But
the tasks may still run, and this node may be the one that is cut off. So such endpoints count as lost, not as ended,
and load balancers keep their idle connections (see [directory.Snapshot.Lost]).

Only the managers can end such an endpoint: they remove its node, or the leader publishes that its task has ended
([Discovery.PublishEndedTasks]). Snapshots then list it in [directory.Snapshot.Ended].

An endpoint is forgotten when its node has been back in gossip for deleteDelay, which is enough to announce it again.
It is also forgotten when another endpoint has its address, and after lostTTL. */

// lostTTL is how long an endpoint counts as lost if its node never returns.
const lostTTL = 24 * time.Hour

// lostEndpoints has the endpoints that gossip has deleted together with their node.
type lostEndpoints struct {
	lost      map[netip.Addr]*lostEndpoint
	lostIDs   directory.Map[netip.Addr, string] // for snapshots: lost, without endedIDs
	endedIDs  directory.Map[netip.Addr, string] // those that the managers have ended
	returning bool                              // the node of a lost endpoint is back in gossip

	endedTasks map[string]bool // the IDs that the leader has published; shared, and never changed
}

type lostEndpoint struct {
	id     string
	vtep   netip.Addr
	nodeID string    // "": unknown
	taskID string    // "": unknown
	since  time.Time // when gossip deleted the endpoint
	backAt time.Time // the first tick with its node back in gossip; zero: the node is away
}

// noteLost records that an endpoint is about to be deleted although its node has not withdrawn it.
func (n *network) noteLost(id string, p *locationRecord) {
	e, r := &lostEndpoint{id: id, vtep: p.vtep, since: time.Now()}, n.remote[id]
	if names, _ := r.names(); names != nil {
		e.taskID = taskID(names.ep.Name)
	} else if earlier := n.lost[p.addr]; earlier != nil && earlier.id == id {
		e.taskID = earlier.taskID
	}
	if i := n.identityAt(p.vtep); i != nil {
		e.nodeID = i.NodeID
	}
	n.lost[p.addr], n.lostIDs, n.endedIDs = e, n.lostIDs.With(p.addr, id), n.endedIDs.Without(p.addr)
}

// taskID returns the last part of a task's name, as in web.1.ID.
func taskID(name string) string { return name[strings.LastIndexByte(name, '.')+1:] }

// identityAt returns the identity of the node with a VTEP, or nil.
func (n *network) identityAt(vtep netip.Addr) *identity {
	for _, i := range n.identities {
		if i.VTEP == vtep {
			return i
		}
	}
	return nil
}

// noteIfLost examines an endpoint whose record gossip has deleted. delayed is the result of delayDelete, which does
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

// setEndedTasks records the tasks that the leader has published as ended, and reports whether they have changed.
func (n *network) setEndedTasks(ids map[string]bool) (changed bool) {
	if maps.Equal(ids, n.endedTasks) {
		return false
	}
	n.endedTasks = ids
	n.noteAll() // they decide conflicts
	return true
}

// expireLost ends or forgets the endpoints that no longer count as lost, and reports whether there were any. nodes are
// the nodes in gossip.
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
		taken := ep != nil && ep.ID != e.id
		returned := isBack[e.vtep] && now.Sub(e.backAt) >= n.deleteDelay
		switch {
		case taken || returned || now.Sub(e.since) >= lostTTL:
			delete(n.lost, addr)
			n.lostIDs, n.endedIDs, changed = n.lostIDs.Without(addr), n.endedIDs.Without(addr), true
		case ep != nil || n.endedIDs.At(addr) != "": // a task that gossip has may still be draining
		case n.endedTasks[e.taskID] || n.self.trust.removed(e.nodeID):
			n.lostIDs, n.endedIDs, changed = n.lostIDs.Without(addr), n.endedIDs.With(addr, e.id), true
		}
	}
	return changed
}
