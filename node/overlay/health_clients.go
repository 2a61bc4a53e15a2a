package overlay

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// checkClientAddresses names the nodes on which the label ovnd.client-address of a service has no effect.
func (h *health) checkClientAddresses() {
	_, snap := h.IngressBalancer()
	if snap == nil {
		return
	}
	old := oldBalancers(snap)
	for _, s := range snap.SortedServices() {
		wanted := h.rules.ClientAddress(s.ID)
		if wanted != directory.ClientAddressNode && len(old) > 0 {
			h.add(types.WarnClientAddress, types.LevelWarning,
				fmt.Sprintf("Service %s does not get the addresses of clients that ask %s: Docker runs there", s.Name, h.list(old)),
				"Run ovnd there, or send the clients to other nodes")
		}
		unable := make(map[netip.Addr]bool)
		for _, ep := range s.Backends {
			if wanted == directory.ClientAddressKeep && ep.ClientAddress == directory.ClientAddressNode { // an old task may keep its header
				unable[ep.VTEP] = true
			}
		}
		if len(unable) > 0 {
			h.add(types.WarnClientAddress, types.LevelWarning,
				fmt.Sprintf("Tasks or sidecars of service %s on %s see a node's address instead of the client's", s.Name, h.list(slices.Collect(maps.Keys(unable)))),
				"A task needs this version of ovnd, a TUN device, and a network that is not internal. Otherwise use the label ovnd.client-address=proxy-protocol")
		}
	}
}

// oldBalancers returns the nodes on the ingress network whose load balancers do not name their clients.
func oldBalancers(snap *directory.Snapshot) []netip.Addr {
	names := make(map[netip.Addr]bool)
	for _, ep := range snap.Endpoints.All() {
		names[ep.VTEP] = names[ep.VTEP] || ep.NamesClients
	}
	return slices.DeleteFunc(slices.Collect(maps.Keys(names)), func(vtep netip.Addr) bool { return names[vtep] })
}
