package discovery

import (
	"maps"
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
)

/* Keeping removed nodes out of snapshots

A node that the managers have removed still has the gossip keys. Unless it hears of its removal, it stays in gossip and
announces its endpoints until those keys are replaced. So the other nodes cannot wait for it to leave. As soon as they
have its revocation (revocation.go), they leave it out of a network's members, identities and endpoints.

A revocation names a node ID. On an encrypted network each endpoint names its owner's node ID, so the check is direct.
On a plain network an endpoint names only a VTEP. The removed node's identity links the two, and all endpoints at that
VTEP are excluded. Each run of a node, from a start to its end, has its own gossip name and identity.

The VTEP cannot be excluded for good, because a new node may join at the same address. Nor is the identity proof enough:
any member can forge an identity that puts a removed node at the VTEP of a live one. So the VTEP is excluded only until
one of these is true:

  - A node that is not removed has an identity with this VTEP, and that node is on the network in gossip, or its
    identity has arrived after the removed node's.
  - A Docker node that is not removed is at this address. Docker's nodes have no identities.
  - The VTEP is this node's own.
  - The removed node has not been on the network in gossip for removedTTL.

Exclusion only hides records, and they count again when it ends. So excludeRemoved also has those records deleted that
this node keeps without gossip: the delayed ones (delayed_delete.go), and those remembered from its last run. */

// removedTTL is how long a removed node's VTEP stays excluded after gossip has lost the node. The node may start again,
// and its endpoints would then arrive before the identity that gives it away. After this time it no longer has a valid
// gossip key.
const removedTTL = 2 * time.Minute

// removedNodes is the state with which a network keeps removed nodes out of its snapshots.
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

// isExcluded reports whether an endpoint belongs to a removed node.
func (n *network) isExcluded(p *locationRecord) bool {
	if p.claim != nil {
		return n.self.trust.removed(p.claim.Owner)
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
			n.delayedDeletes[id] = time.Time{} // due at the next call of expire
		}
	}
	return true
}

// takeRemovedIdentities moves the identities of removed nodes to removedRuns, and reports whether there were any. It
// also adds a run for each removed Docker node.
func (n *network) takeRemovedIdentities() (found bool) {
	t := n.self.trust
	maps.DeleteFunc(n.proven, func(nodeID string, _ *identity) bool { return t.removed(nodeID) })
	for name, i := range n.identities {
		if !t.removed(i.NodeID) {
			delete(n.removedRuns, name) // the node has restored an entry that another member had forged
			continue
		}
		found = true
		delete(n.identities, name)
		n.addRemovedRun(i)
	}
	// Docker's nodes have no identity, so managers revoke their gossip names.
	for addr, name := range n.gossiped {
		if t.removed(name) && n.removedRuns[name] == nil {
			n.addRemovedRun(&identity{Name: name, VTEP: addr, order: n.arrivals})
		}
	}
	return found
}

func (n *network) addRemovedRun(i *identity) {
	if n.removedRuns == nil {
		n.removedRuns = make(map[string]*removedRun)
	}
	if i.Name != n.self.name && len(n.removedRuns) < maxNodes {
		n.removedRuns[i.Name] = &removedRun{identity: i, seen: n.self.trust.now()}
	}
}

// excludedVTEPs returns the VTEPs of removed nodes that no other node has taken over, and forgets old runs.
func (n *network) excludedVTEPs() map[netip.Addr]bool {
	if len(n.removedRuns) == 0 {
		return nil
	}
	now, inGossip := n.self.trust.now(), make(map[string]bool, len(n.gossiped))
	for _, name := range n.gossiped {
		inGossip[name] = true
	}
	// lastRun has the candidates for exclusion: for each VTEP, the order of arrival of its latest removed run.
	lastRun := make(map[netip.Addr]uint64)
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
	// After takeRemovedIdentities, all these identities belong to nodes that are not removed.
	for name, i := range n.identities {
		successor := !i.cached && i.order > lastRun[i.VTEP]
		if successor || inGossip[name] {
			delete(lastRun, i.VTEP)
		}
	}
	// A run that has lost its VTEP is still needed while it is in gossip, to keep its name out of the members.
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
