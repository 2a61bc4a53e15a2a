package lan

import (
	"cmp"
	"net/netip"
	"slices"
	"sync/atomic"
)

// A Host is a network namespace. All its ports share it. The zero value and nil have no privileges. All methods are
// safe for concurrent use.
type Host struct {
	// Warn is called once for each kind of packet that the switch keeps dropping. It must not block, and may be nil.
	Warn func(*Drops)

	profile atomic.Pointer[Profile]
	aborts  atomic.Pointer[func(local, remote netip.Addr) bool]
	drops   [numReasons]Drops
}

// Abort makes the switch reset the host's TCP connections whose addresses match, each at its next segment. That ends
// with done, or with the next call.
func (h *Host) Abort(match func(local, remote netip.Addr) bool) (done func()) {
	h.aborts.Store(&match)
	return func() { h.aborts.CompareAndSwap(&match, nil) }
}

// IsAborting reports whether [Host.Aborts] may be true for a connection.
func (h *Host) IsAborting() bool { return h != nil && h.aborts.Load() != nil }

// Aborts reports whether a connection matches the present call of [Host.Abort].
func (h *Host) Aborts(local, remote netip.Addr) bool {
	if h == nil {
		return false
	}
	match := h.aborts.Load()
	return match != nil && (*match)(local, remote)
}

// A Profile describes a host. It never changes once it is set.
type Profile struct {
	// NetAdmin lets the host route on bridges, and use addresses there that no other host was given.
	NetAdmin bool
	// Allowlist is set if the host may reach only some hosts outside. No router then takes it past the node's bridges.
	Allowlist bool
	// Multicast is set if one of its networks has multicast.
	Multicast bool
	// Addrs are the addresses that it was given, with their subnets. Overlays has those that are not on a bridge.
	Addrs, Overlays []netip.Prefix
	// ShowClient is set if the host can answer the clients of published ports, which reach it at the address Ingress.
	// Both are read when its first port is added.
	ShowClient ShowClient
	Ingress    netip.Addr
}

// ShowClient returns the source and the destination that a host sees of a client's new flow to a server. Both are of one IP
// version. The switch's workers call it.
type ShowClient func(protocol uint8, client netip.Addr, server netip.AddrPort) (src, dst netip.Addr)

var unprivileged Profile

// SetProfile applies to the packets that the switch reads after the call.
func (h *Host) SetProfile(p Profile) { h.profile.Store(&p) }

// Profile returns the present profile.
func (h *Host) Profile() *Profile {
	if h == nil {
		return &unprivileged
	}
	return cmp.Or(h.profile.Load(), &unprivileged)
}

// Has reports whether the host was given an address, on any of its networks.
func (p *Profile) Has(a netip.Addr) bool {
	return slices.ContainsFunc(p.Addrs, func(own netip.Prefix) bool { return own.Addr() == a })
}

// OnLink reports whether an address is in the subnet of one of the host's networks.
func (p *Profile) OnLink(a netip.Addr) bool { return contains(p.Addrs, a) }

// OnOverlay reports whether an address is in the subnet of one of the host's overlay networks.
func (p *Profile) OnOverlay(a netip.Addr) bool { return contains(p.Overlays, a) }

func contains(subnets []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(subnets, func(p netip.Prefix) bool { return p.Contains(a) })
}

// An Exit lets an interface on a network lead to the outside, by NAT to a port P on the gateway bridge.
type Exit[P any] struct {
	NAT        P
	IPv4, IPv6 Hop
}

// A Hop is the address of an interface and that of its gateway.
type Hop struct{ Addr, Gateway netip.Addr }

// HopFor returns the hop in the family of an address.
func (e *Exit[P]) HopFor(a netip.Addr) Hop {
	if a.Is4() {
		return e.IPv4
	}
	return e.IPv6
}
