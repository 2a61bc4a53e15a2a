package overlay

import (
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// checkMulticast reports the nodes that get no multicast on a network that has it.
func (h *health) checkMulticast() {
	for _, snap := range h.store.Networks() {
		if !snap.Multicast {
			continue
		}
		if nodes := withoutMulticast(snap); len(nodes) > 0 {
			h.add(types.WarnNoMulticast, types.LevelWarning, "Tasks on "+h.list(nodes)+" neither get nor send multicast and broadcast on network "+snap.Name,
				"Docker's nodes have no multicast: keep such tasks off them with --constraint engine.labels.ovnd==true")
		}
	}
}

// withoutMulticast returns the VTEPs of Docker's nodes on a network, sorted.
func withoutMulticast(snap *directory.Snapshot) []netip.Addr {
	var nodes []netip.Addr
	for vtep, name := range snap.Peers {
		if directory.IsDocker(name) {
			nodes = append(nodes, vtep)
		}
	}
	slices.SortFunc(nodes, netip.Addr.Compare)
	return nodes
}
