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

	profile     atomic.Pointer[Profile]
	aborts      atomic.Pointer[func(local, remote netip.Addr) bool]
	drops       [numReasons]Drops
	nodeSockets atomic.Int64
}

// AddNodeSockets changes the number of sockets that the node holds in the host's namespace: one for each connection
// that bypasses the switch.
func (h *Host) AddNodeSockets(delta int) {
	if h != nil {
		h.nodeSockets.Add(int64(delta))
	}
}

// NodeSockets returns the sum of the calls of [Host.AddNodeSockets].
func (h *Host) NodeSockets() int {
	if h == nil {
		return 0
	}
	return int(h.nodeSockets.Load())
}

// Abort makes the switch reset the host's TCP connections whose addresses match, each at its next segment. The resets
// stop when the caller calls done, or calls Abort again.
func (h *Host) Abort(match func(local, remote netip.Addr) bool) (done func()) {
	h.aborts.Store(&match)
	return func() { h.aborts.CompareAndSwap(&match, nil) }
}

// IsAborting reports whether [Host.Aborts] may be true for a connection.
func (h *Host) IsAborting() bool { return h != nil && h.aborts.Load() != nil }

// Aborts reports whether a connection matches the current call of [Host.Abort].
func (h *Host) Aborts(local, remote netip.Addr) bool {
	if h == nil {
		return false
	}
	match := h.aborts.Load()
	return match != nil && (*match)(local, remote)
}

// A Profile describes a host. It never changes once it is set.
type Profile struct {
	// NetAdmin lets the host route on bridges, and use any address there that is not assigned to another host.
	NetAdmin bool
	// Allowlist is set if the host may reach only some hosts outside. The host then cannot use another container as a router.
	Allowlist bool
	// Multicast is set if one of the host's networks has multicast.
	Multicast bool
	// Addrs are the host's assigned addresses, with their subnets. Overlays are the Addrs that are not on a bridge.
	Addrs, Overlays []netip.Prefix
	// ShowClient is set if the host can answer the clients of published ports, which reach it at the address Ingress.
	// The switch reads both fields when it adds the host's first port.
	ShowClient ShowClient
	Ingress    netip.Addr
}

// ShowClient returns the source and destination addresses with which a client's new flow arrives at the host. Both have
// the same IP version. The switch's workers call the function.
type ShowClient func(protocol uint8, client netip.Addr, server netip.AddrPort) (src, dst netip.Addr)

var unprivileged Profile

// SetProfile replaces the profile. It applies to the packets that the switch reads after the call.
func (h *Host) SetProfile(p Profile) { h.profile.Store(&p) }

// Profile returns the current profile.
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

// An Exit connects an interface on a network to the outside, through NAT to a port P on the gateway bridge.
type Exit[P any] struct {
	NAT        P
	IPv4, IPv6 Hop
}

// A Hop has the addresses of an interface and of its gateway.
type Hop struct{ Addr, Gateway netip.Addr }

// HopFor returns the hop that has the same IP version as a.
func (e *Exit[P]) HopFor(a netip.Addr) Hop {
	if a.Is4() {
		return e.IPv4
	}
	return e.IPv6
}
