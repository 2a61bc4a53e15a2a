package overlay

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// checkClientAddresses names the nodes that cannot write the PROXY header that a service expects.
func (h *health) checkClientAddresses() {
	_, snap := h.IngressBalancer()
	if snap == nil {
		return
	}
	old := oldBalancers(snap)
	for _, s := range snap.SortedServices() {
		if len(old) > 0 && h.rules.ClientAddress(s.ID) == directory.ClientAddressProxy {
			h.add(types.WarnClientAddress, types.LevelWarning,
				fmt.Sprintf("Service %s expects a PROXY header, so it refuses the clients that ask %s: Docker runs there", s.Name, h.list(old)),
				"Run ovnd there, or send the clients to other nodes")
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
