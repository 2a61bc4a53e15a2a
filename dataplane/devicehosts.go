package dataplane

import (
	"slices"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// DeviceHosts lists the hosts behind the external VXLAN devices of a network, ordered by address: the fixed ones of the
// network's options, and the learned ones that have not expired.
func (s *Switch) DeviceHosts(snap *directory.Snapshot) (hosts []directory.DeviceHost) {
	n := s.table.Load().byVNI[snap.VNI]
	for _, v := range snap.StaticVTEPs {
		if !v.Learn {
			hosts = append(hosts, directory.DeviceHost{Device: v.Name, VTEP: v.VTEP, Addr: v.Addr, MAC: v.MAC})
			continue
		}
		if n == nil {
			continue // the switch does not have the network yet
		}
		device := n.vteps[v.VTEP].peer
		for _, addr := range n.neighbours.newestBehind(device, maxNeighbours) {
			// The table also has tasks that gossip had not announced yet, if the device is on a node's machine.
			if e, _, ok := n.neighbours.lookup(addr); ok && snap.Endpoints.At(addr) == nil {
				hosts = append(hosts, directory.DeviceHost{Device: v.Name, VTEP: v.VTEP, Addr: addr, MAC: e.mac})
			}
		}
	}
	slices.SortFunc(hosts, func(a, b directory.DeviceHost) int { return a.Addr.Compare(b.Addr) })
	return hosts
}
