package discovery

import (
	"maps"
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// removedTTL is how long a removed node's VTEP stays excluded after gossip has lost the node. If it starts
// again, its endpoints arrive before its identity. After this time it no longer has a key of gossip.
const removedTTL = 2 * time.Minute

// removedNodes keeps nodes that the managers have removed out of a network's snapshots. Such a node stays in
// gossip until the swarm's keys are replaced, unless it hears of its removal.
//
// The endpoints of a plain network name only a VTEP, so the VTEP of the removed node's identity is excluded, until
// another node has it. On an encrypted network endpoints name their owner.
type removedNodes struct {
	gossiped    map[netip.Addr]string  // the network's members, removed ones included
	removedRuns map[string]*removedRun // by gossip name; at most maxNodes
	excluded    map[netip.Addr]bool    // VTEPs
}

// A removedRun is the identity of one run of a removed node.
type removedRun struct {
	*identity
	seen time.Time // when gossip last had it
}

// isRemoved reports whether the managers have removed a node.
func (t *trust) isRemoved(nodeID string) bool {
	return t != nil && t.removed != nil && t.removed(nodeID)
}

// isExcluded reports whether an endpoint belongs to a removed node.
func (n *network) isExcluded(p *locationRecord) bool {
	if p.claim != nil {
		return n.self.trust.isRemoved(p.claim.Owner)
	}
	return n.excluded[p.vtep]
}

// excludeRemoved updates the members and the excluded VTEPs. It reports whether either has changed.
func (n *network) excludeRemoved() (changed bool) {
	changed = n.takeRemovedIdentities()
	members, excluded := n.gossiped, n.excludedVTEPs()
	if len(n.removedRuns) > 0 {
		members = maps.Clone(members)
		maps.DeleteFunc(members, func(addr netip.Addr, name string) bool { return excluded[addr] || n.removedRuns[name] != nil })
	}
	if !changed && maps.Equal(members, n.members) && maps.Equal(excluded, n.excluded) {
		return false
	}
	n.members, n.excluded, n.work.changed = members, excluded, true
	n.noteAll()
	// A removed node does not return, and its successor must not inherit its endpoints.
	for id, r := range n.remote {
		_, delayed := n.delayedDeletes[id]
		if p := r.location; p != nil && (delayed || p.cached) && n.isExcluded(p) {
			n.delayedDeletes[id] = time.Time{}
		}
	}
	return true
}

// takeRemovedIdentities moves the identities of removed nodes to removedRuns. It reports whether there were any.
func (n *network) takeRemovedIdentities() (found bool) {
	t := n.self.trust
	maps.DeleteFunc(n.proven, func(nodeID string, _ *identity) bool { return t.isRemoved(nodeID) })
	for name, i := range n.identities {
		if !t.isRemoved(i.NodeID) {
			delete(n.removedRuns, name) // the node has restored an entry that another member had forged
			continue
		}
		found = true
		delete(n.identities, name)
		n.addRemovedRun(i)
	}
	// Docker's nodes have no identity, so managers revoke their gossip names.
	for addr, name := range n.gossiped {
		if t.isRemoved(name) && n.removedRuns[name] == nil {
			n.addRemovedRun(&identity{Identity: directory.Identity{Name: name, VTEP: addr}, order: n.arrivals})
		}
	}
	return found
}

func (n *network) addRemovedRun(i *identity) {
	if n.removedRuns == nil {
		n.removedRuns = make(map[string]*removedRun)
	}
	if i.Name != n.self.name && len(n.removedRuns) < maxNodes {
		n.removedRuns[i.Name] = &removedRun{identity: i, seen: n.self.trust.time()}
	}
}

// excludedVTEPs returns the VTEPs of removed nodes that no other node has taken over, and forgets old runs.
func (n *network) excludedVTEPs() map[netip.Addr]bool {
	if len(n.removedRuns) == 0 {
		return nil
	}
	now, inGossip := n.self.trust.time(), make(map[string]bool, len(n.gossiped))
	for _, name := range n.gossiped {
		inGossip[name] = true
	}
	lastRun := make(map[netip.Addr]uint64) // by VTEP, the order of the latest identity
	for name, run := range n.removedRuns {
		if inGossip[name] {
			run.seen = now
		}
		if now.Sub(run.seen) > removedTTL {
			delete(n.removedRuns, name)
		} else {
			lastRun[run.VTEP] = max(lastRun[run.VTEP], run.order)
		}
	}
	for name, i := range n.identities {
		successor := !i.cached && i.order > lastRun[i.VTEP]
		if successor || inGossip[name] {
			delete(lastRun, i.VTEP)
		}
	}
	maps.DeleteFunc(n.removedRuns, func(name string, run *removedRun) bool {
		_, current := lastRun[run.VTEP]
		return !current && !inGossip[name]
	})
	excluded := make(map[netip.Addr]bool, len(lastRun))
	for vtep := range lastRun {
		name := n.gossiped[vtep]
		dockerSucceeds := directory.IsDocker(name) && n.removedRuns[name] == nil
		if vtep != n.self.vtep && !dockerSucceeds {
			excluded[vtep] = true
		}
	}
	return excluded
}
