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
	// Subnets are those of the task's networks. Their host bits do not matter.
	Subnets []netip.Prefix
	// OnMachine is set for the node that has accepted the client. Only there do loopback and link-local addresses
	// say where a client is.
	OnMachine bool
}

// Show returns the address under which the client of a published port appears in the view. That is the client's own
// address, unless it would give the client the rights of a neighbour, or of the server's own loopback. A client on
// loopback then appears as the gateway, and any other client as a stand-in from 240.0.0.0/4.
func (v View) Show(client netip.Addr) netip.Addr {
	client = client.Unmap().WithZone("")
	switch {
	case client == GatewayAddr: // the client is a task, and must not be trusted like a local user
	case v.OnMachine:
		return client
	case client.IsLoopback() && v.Gateway.IsValid() && !v.OnNetwork(v.Gateway.Addr()):
		return v.Gateway.Addr()
	case client.IsGlobalUnicast() && !v.OnNetwork(client) && !v.Gateway.Contains(client) && !ip6.IsOnBridge(client):
		return client
	}
	return ip6.StandIn(client)
}

// OnNetwork reports whether an address lies in one of Subnets.
func (v View) OnNetwork(a netip.Addr) bool {
	return slices.ContainsFunc(v.Subnets, func(subnet netip.Prefix) bool { return subnet.Contains(a) })
}

// Equal reports whether two views have the same fields.
func (v View) Equal(o View) bool {
	return v.Gateway == o.Gateway && v.OnMachine == o.OnMachine && slices.Equal(v.Subnets, o.Subnets)
}
