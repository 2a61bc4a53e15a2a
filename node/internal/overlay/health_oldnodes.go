package overlay

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/proc/buildinfo"
)

// checkOldNodes reports the members that run a release which is too old for this one. Managers refuse only new nodes: a
// refused member would count as down, and its tasks would start a second time elsewhere.
func (h *health) checkOldNodes() {
	old := make(map[netip.Addr]bool)
	for _, snap := range h.store.Networks() {
		for _, node := range snap.Identities {
			// An earlier node at the same address may still have a record.
			if snap.Peers[node.VTEP] == node.Name && !node.Features.Has(directory.FeatureTaskHeaders) {
				old[node.VTEP] = true
			}
		}
	}
	if len(old) > 0 {
		h.add(types.WarnOldNode, types.LevelWarning, "The version of ovnd on "+h.list(slices.SortedFunc(maps.Keys(old), netip.Addr.Compare))+
			" is too old for this node, so traffic and rules may fail between them", "There, "+buildinfo.UpgradeStep())
	}
}
