package backup

import (
	"slices"

	"github.com/ovnd/ovnd/internal/model"
)

// A Coverage says how a backup has chosen its volumes. A nightly backup replaces the last one although volumes come and
// go, but not if a service's data has vanished with its node.
type Coverage struct {
	ByDefault bool     `json:",omitempty"` // the user has chosen no volumes
	Complete  []string `json:",omitempty"` // the IDs of the nodes that have given all their services' volumes
	Optional  []Copy   `json:",omitempty"` // volumes that no service needs, or that are on ephemeral nodes
}

// mayLose reports whether the archive of next may replace that of m, although it lacks one of its volumes.
func (m *Manifest) mayLose(v Copy, next *Manifest) bool {
	if len(next.Coverage.Complete) == 0 || !m.Coverage.ByDefault && !model.IsSlotVolumeName(v.Volume) {
		return false
	}
	isGone := slices.Contains(next.Coverage.Complete, v.NodeID) // a user has moved or deleted it
	return isGone || slices.Contains(m.Coverage.Optional, Copy{NodeID: v.NodeID, Volume: v.Volume})
}

// cover records that a node has given all its services' volumes.
func (p *Plan) cover(want Selection, nodeID string, volumes []string, keepsData bool) {
	if !want.All && !want.Services {
		return
	}
	p.Coverage.Complete = append(p.Coverage.Complete, nodeID)
	for _, name := range volumes {
		if !keepsData || !want.needs(name) {
			p.Coverage.Optional = append(p.Coverage.Optional, Copy{NodeID: nodeID, Volume: name})
		}
	}
}
