package netmon

import (
	"net/netip"

	"github.com/vishvananda/netlink"
)

// OnPrivateLink reports whether packets from a local address reach dst without a router, by a route that has only
// private addresses. A default route does not count, even without a gateway, as on PPP or in a tunnel.
func OnPrivateLink(src, dst netip.Addr) bool {
	if dst.IsLoopback() || dst.IsLinkLocalUnicast() {
		return true
	}
	options := &netlink.RouteGetOptions{FIBMatch: true}
	if !src.IsUnspecified() {
		options.SrcAddr = src.AsSlice()
	}
	routes, err := netlink.RouteGetWithOptions(dst.AsSlice(), options)
	if err != nil || len(routes) == 0 {
		return false
	}
	r := routes[0]
	hasRouter := r.Gw != nil || r.Via != nil || len(r.MultiPath) > 0
	return !hasRouter && r.Dst != nil && r.Dst.IP.IsPrivate()
}
