package overlay

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// Packets says whether the packets to a peer or an external VTEP are sealed: on one network, or on all that both
// have if networkID is empty. It returns "" for an address that is neither.
func (m *Membership) Packets(networkID string, vtep netip.Addr) (packets string) {
	for _, snap := range m.store.Networks() {
		_, on := snap.Peers[vtep]
		on = on || slices.ContainsFunc(snap.StaticVTEPs, func(v directory.StaticVTEP) bool { return v.VTEP == vtep })
		otherNetwork := networkID != "" && snap.ID != networkID
		if !on || vtep == m.vtep || otherNetwork {
			continue
		}
		here := types.PacketsClear
		if m.sw.Seals(snap.ID, vtep) {
			here = types.PacketsSealed
		}
		if packets != "" && packets != here {
			return types.PacketsMixed
		}
		packets = here
	}
	return packets
}

// sealsPlain reports whether a plain network needs a session with any node.
func (m *Membership) sealsPlain() bool {
	for _, snap := range m.store.Networks() {
		for _, peer := range snap.Sealings(m.vtep, m.overlay.seal) {
			if peer.Sealing == directory.Sealed || peer.Sealing == directory.AwaitsKey {
				return true
			}
		}
	}
	return false
}

// checkExposed reports peers with which this node exchanges clear text although it would seal.
func (h *health) checkExposed() {
	byRemedy := make(map[string][]netip.Addr)
	for _, snap := range h.store.Networks() {
		for addr, peer := range snap.Sealings(h.vtep, h.overlay.seal) {
			if peer.Sealing != directory.Exposed || h.sw.Seals(snap.ID, addr) {
				continue
			}
			remedy := "Use networks with --opt encrypted"
			if name, member := snap.Peers[addr]; !member || directory.IsDocker(name) {
				remedy = "Docker's nodes and external VTEPs cannot decrypt ovnd's packets: connect them by a private network or a VPN"
			} else if snap.Identities[peer.NodeID].Features.Has(directory.FeatureSealNone) {
				remedy = `It runs with "--seal none": run "ovnd down" and "ovnd up --seal public" there, or use networks with --opt encrypted`
			}
			byRemedy[remedy] = append(byRemedy[remedy], addr)
		}
	}
	for _, remedy := range slices.Sorted(maps.Keys(byRemedy)) {
		peers := slices.Compact(slices.SortedFunc(slices.Values(byRemedy[remedy]), netip.Addr.Compare))
		h.add(types.WarnClearText, types.LevelWarning, "Packets to "+h.list(peers)+" travel in clear text, so others on the path can read them", remedy)
	}
}
