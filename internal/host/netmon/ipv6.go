package netmon

import (
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

const (
	// maxRoutes6 limits the result of Routes6. A machine with more routes is a router.
	maxRoutes6 = 16
	// internetBits is the length of 2000::/3, which has all public addresses.
	internetBits = 3
)

var uniqueLocal = netip.MustParsePrefix("fc00::/7") // RFC 4193

// Routes6 reports whether the machine now has an IPv6 address and a route, in any table, that are not link-local.
// An address counts before its duplicate address detection has ended. only is empty if the machine reaches the
// internet. Otherwise it has the sorted ranges that the machine reaches, with fc00::/7 for all private ones.
func Routes6() (only []netip.Prefix, ok bool) {
	addrs, _ := netlink.AddrList(nil, netlink.FAMILY_V6) // an interrupted dump has results too
	if !slices.ContainsFunc(addrs, func(a netlink.Addr) bool { return a.IP.IsGlobalUnicast() }) {
		return nil, false
	}
	everywhere := false
	anyTable := &netlink.Route{Table: unix.RT_TABLE_UNSPEC}
	_ = netlink.RouteListFilteredIter(netlink.FAMILY_V6, anyTable, netlink.RT_FILTER_TABLE, func(r netlink.Route) bool { // likewise
		if to, leadsOut := rangeOf(&r); leadsOut && !slices.Contains(only, to) {
			only = append(only, to)
			everywhere = to.Bits() <= internetBits || len(only) > maxRoutes6
		}
		return !everywhere
	})
	if everywhere {
		return nil, true
	}
	slices.SortFunc(only, netip.Prefix.Compare)
	return only, len(only) > 0
}

// rangeOf returns the destination of an IPv6 route, and whether the route leads beyond link-local addresses.
func rangeOf(r *netlink.Route) (to netip.Prefix, leadsOut bool) {
	to = netip.PrefixFrom(netip.IPv6Unspecified(), 0)
	if r.Dst != nil {
		addr, _ := netip.AddrFromSlice(r.Dst.IP)
		bits, _ := r.Dst.Mask.Size()
		to = netip.PrefixFrom(addr, bits)
	}
	if to.Addr().IsPrivate() {
		to = uniqueLocal
	}
	works := r.Type == unix.RTN_UNICAST && r.Flags&unix.RTNH_F_LINKDOWN == 0
	return to, works && (to.Bits() <= internetBits || to.Addr().IsGlobalUnicast())
}
