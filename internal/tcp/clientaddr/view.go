package clientaddr

import (
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/internal/packet/ip6"
)

// A View has the addresses that a server considers local, and may trust for that reason.
type View struct {
	// Gateway is the address of a task's gateway, with the length of its subnet. It is zero if there is none.
	Gateway netip.Prefix
	// Subnets has the subnets of the task's networks. Their host bits do not matter.
	Subnets []netip.Prefix
}

// reserved is private to some servers. The load balancers of 0.12 take their stand-ins from it.
var reserved = netip.MustParsePrefix("240.0.0.0/4")

// Show returns the address under which the client of a published port appears in the view. That is the client's own
// address, unless it would give the client the rights of a neighbour, or of the server's own loopback. Such a client
// appears as its [StandIn].
func (v View) Show(client netip.Addr) netip.Addr {
	client = client.Unmap().WithZone("")
	isOrdinary := client.IsGlobalUnicast() && !IsStandIn(client) && !reserved.Contains(client)
	if isOrdinary && !v.OnNetwork(client) && !v.Gateway.Contains(client) && !ip6.IsOnBridge(client) {
		return client
	}
	return StandIn(client)
}

// ForRules returns the address by which rules know the client of a published port. That is the client's own address,
// but a task must not match a rule for the machine's loopback.
func ForRules(client netip.Addr) netip.Addr {
	if client = client.Unmap().WithZone(""); client == GatewayAddr {
		return netip.AddrFrom4([4]byte{255, 0, 0, 7})
	}
	return client
}

// OnNetwork reports whether an address lies in one of Subnets.
func (v View) OnNetwork(a netip.Addr) bool {
	return slices.ContainsFunc(v.Subnets, func(subnet netip.Prefix) bool { return subnet.Contains(a) })
}

// Equal reports whether two views have the same fields.
func (v View) Equal(o View) bool {
	return v.Gateway == o.Gateway && slices.Equal(v.Subnets, o.Subnets)
}
