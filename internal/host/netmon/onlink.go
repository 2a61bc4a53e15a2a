package netmon

import (
	"net/netip"
	"slices"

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

// FitsRoute reports whether the local address src is a suitable source for packets to dst. The kernel sends from any local address,
// but dst may have no route back to that address. src is suitable if the kernel would choose it. Another address of the route's
// interface is suitable if it is public, as a floating address is, or if it shares a subnet with the next hop.
func FitsRoute(src, dst netip.Addr) bool {
	const anyPort = 9
	if chosen, _ := AddrTowards(netip.AddrPortFrom(dst, anyPort).String()); chosen == src { // without a route it is invalid
		return true
	}
	routes, err := netlink.RouteGetWithOptions(dst.AsSlice(), &netlink.RouteGetOptions{SrcAddr: src.AsSlice()})
	if err != nil || len(routes) == 0 {
		return false
	}
	nextHop := routes[0].Gw
	if nextHop == nil {
		nextHop = dst.AsSlice()
	}
	link := &netlink.Device{Index: routes[0].LinkIndex}
	addrs, _ := netlink.AddrList(link, netlink.FAMILY_ALL) // an interrupted dump is followed by a notification
	return slices.ContainsFunc(addrs, func(a netlink.Addr) bool {
		return a.Contains(src.AsSlice()) && (!src.IsPrivate() || a.Contains(nextHop) || nextHop.IsLinkLocalUnicast()) // IPv6 routers have link-local addresses
	})
}
