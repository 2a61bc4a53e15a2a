package overlay

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/discovery"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/nattraversal"
)

// otherPortRemedy is the remedy for a path that drops VXLAN.
const otherPortRemedy = `Hypervisors such as VMware's with NSX drop VXLAN at their own port: create the swarm with "ovnd up --data-path-port PORT"`

// checkVXLAN reports the peers with which VXLAN does not work.
func (h *health) checkVXLAN() {
	paths, problems := h.traverse.Paths(), h.sw.VTEPProblems()
	slices.SortFunc(problems, func(a, b directory.VTEPProblem) int { return cmp.Or(a.VTEP.Compare(b.VTEP), cmp.Compare(a.VNI, b.VNI)) })
	h.checkSealedInstead(paths)
	h.checkSilentNodes(paths, problems)
	h.checkDevices(problems)
	h.checkStrangers(problems)
}

func (h *health) checkSealedInstead(paths map[netip.Addr]nattraversal.Path) {
	var sealed []netip.Addr
	for vtep, path := range paths {
		if path.VXLANBlocked {
			sealed = append(sealed, vtep)
		}
	}
	if len(sealed) > 0 {
		h.add(types.WarnVXLANBlocked, types.LevelWarning,
			fmt.Sprintf("The path to %s drops VXLAN, but passes other datagrams on UDP %d: plain networks are encrypted there instead", h.list(sealed), h.sw.PeerPort()),
			otherPortRemedy+`. To keep encrypting without this warning, run "ovnd down" and "ovnd up --seal all" on one of the nodes`)
	}
}

// checkSilentNodes reports the nodes that do not answer VXLAN, and cannot switch to encryption by themselves.
func (h *health) checkSilentNodes(paths map[netip.Addr]nattraversal.Path, problems []directory.VTEPProblem) {
	byRemedy := make(map[string][]netip.Addr)
	for _, p := range problems {
		// If no path leads to a node, that node is down, and VXLAN is not the cause. This does not hold with a separate
		// data path address: pings to that address get no answer, even if the node runs.
		isDown := paths[p.VTEP].State == nattraversal.None && h.addrs[0] == h.addrs[1]
		if !p.Unknown && !isDown && h.isNode(p.VTEP) {
			remedy := `If the path drops only VXLAN, run "ovnd down" and "ovnd up --seal all" here. `
			if h.isDocker(p.VTEP) {
				remedy = "Docker's nodes cannot encrypt instead. Check that the node runs, and that firewalls pass that port both ways. "
			}
			byRemedy[remedy] = append(byRemedy[remedy], p.VTEP)
		}
	}
	for _, remedy := range slices.Sorted(maps.Keys(byRemedy)) {
		h.add(types.WarnVXLANBlocked, types.LevelWarning,
			fmt.Sprintf("VXLAN to %s on UDP %d gets no answer, so plain networks do not work there", h.list(slices.Compact(byRemedy[remedy])), h.sw.PeerPort()),
			remedy+otherPortRemedy)
	}
}

func (h *health) isDocker(addr netip.Addr) bool {
	return slices.ContainsFunc(h.store.Networks(), func(snap *directory.Snapshot) bool { return directory.IsDocker(snap.Peers[addr]) })
}

// isNode reports whether an address is that of a node of the swarm.
func (h *health) isNode(addr netip.Addr) bool {
	isPeer := func(snap *directory.Snapshot) bool { _, ok := snap.Peers[addr]; return ok }
	return slices.ContainsFunc(h.store.Networks(), isPeer) ||
		slices.ContainsFunc(h.disc.Status().Nodes, func(n discovery.Node) bool { return n.Addr == addr })
}

// checkDevices reports the external VXLAN devices that do not work. A node behind NAT has its own warning for them.
func (h *health) checkDevices(problems []directory.VTEPProblem) {
	if h.Roams() {
		return
	}
	for _, snap := range h.store.Networks() {
		named := make(map[netip.Addr]bool)
		for _, v := range snap.StaticVTEPs {
			if cause, remedy := h.whyDeviceFails(snap, v, problems); cause != "" && !named[v.VTEP] && len(named) < maxNamed {
				named[v.VTEP] = true
				h.add(types.WarnVXLANDevice, types.LevelWarning,
					fmt.Sprintf("The VXLAN device %s of network %s %s", v.Describe(h.sw.PeerPort(), snap.VNI), snap.Name, cause), remedy)
			}
		}
	}
}

// whyDeviceFails returns empty texts if nothing speaks against a device.
func (h *health) whyDeviceFails(snap *directory.Snapshot, v directory.StaticVTEP, problems []directory.VTEPProblem) (cause, remedy string) {
	const again = "Create the network again with "
	_, isNode := snap.Peers[v.VTEP]
	i := slices.IndexFunc(problems, func(p directory.VTEPProblem) bool { return p.VTEP == v.VTEP && p.VNI == snap.VNI && !p.Unknown })
	switch {
	case v.VTEP.Is4() != h.vtep.Is4():
		return fmt.Sprintf("is ignored: IPv4 and IPv6 cannot be mixed, and this node sends VXLAN from %s", h.vtep), again + "an address of the device in that family"
	case isNode && v.AddrPort(h.sw.PeerPort()).Port() != h.sw.PeerPort():
		return "is ignored: a node of the network has the same address", again + "another address of the device"
	case i < 0:
		return "", ""
	case problems[i].PortError != nil:
		return "cannot reach this node: " + problems[i].PortError.Error(), "Free that UDP port on this machine, or give the device another dstport"
	}
	return "does not answer", directory.DeviceRemedy
}

// checkStrangers names the senders of VXLAN that is dropped as unknown_vtep or unknown_vni. It leaves out the swarm's
// nodes, whose packets may precede their gossip.
func (h *health) checkStrangers(problems []directory.VTEPProblem) {
	var senders []string
	for _, p := range problems {
		if p.Unknown && !h.isNode(p.VTEP) {
			senders = append(senders, fmt.Sprintf("%s (VXLAN ID %d)", p.VTEP, p.VNI))
		}
	}
	if len(senders) == 0 {
		return
	}
	text := strings.Join(senders[:min(len(senders), maxNamed)], ", ")
	if len(senders) > maxNamed {
		text += " and others"
	}
	h.add(types.WarnVXLANSender, types.LevelWarning, "VXLAN from "+text+" is dropped: no network on this node has both that peer and that VXLAN ID",
		`For a device of yours, compare its "id" and "local" with "ovnd network inspect", and name it with --opt ovnd.vtep.NAME=ADDRESS,learn. Keep strangers out with a firewall`)
}
