package overlay

import (
	"maps"
	"net/netip"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// maxAbsentPeers limits the nodes that a peerRuns remembers after they have left the network.
const maxAbsentPeers = 1024

// peerRuns notices the restarts of the other nodes on a network: each start has a new gossip name. The zero value knows
// no node.
type peerRuns struct {
	names map[string]string // by node ID
	last  *directory.Snapshot
}

// update calls restarted for each node that has another name in snap than before.
func (p *peerRuns) update(snap *directory.Snapshot, restarted func(before *directory.Snapshot, vtep netip.Addr)) {
	if p.names == nil {
		p.names = make(map[string]string)
	}
	for id, node := range snap.Identities {
		if name, known := p.names[id]; known && name != node.Name {
			restarted(p.last, node.VTEP)
		}
		p.names[id] = node.Name
	}
	if len(p.names) > len(snap.Identities)+maxAbsentPeers {
		maps.DeleteFunc(p.names, func(id, _ string) bool { _, present := snap.Identities[id]; return !present })
	}
	p.last = snap
}
