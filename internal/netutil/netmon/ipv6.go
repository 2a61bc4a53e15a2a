package netmon

import (
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// RoutesIPv6 reports whether the machine now has an IPv6 address and a route, in any table, that are not
// link-local. A VPN's route counts, and so does an address whose duplicate address detection has not ended.
func RoutesIPv6() bool {
	addrs, _ := netlink.AddrList(nil, netlink.FAMILY_V6) // an interrupted dump has results too
	if !slices.ContainsFunc(addrs, func(a netlink.Addr) bool { return a.IP.IsGlobalUnicast() }) {
		return false
	}
	found := false
	anyTable := &netlink.Route{Table: unix.RT_TABLE_UNSPEC}
	_ = netlink.RouteListFilteredIter(netlink.FAMILY_V6, anyTable, netlink.RT_FILTER_TABLE, func(r netlink.Route) bool { // likewise
		leadsOut := r.Dst == nil || r.Dst.IP.IsUnspecified() || r.Dst.IP.IsGlobalUnicast()
		if leadsOut && r.Type == unix.RTN_UNICAST && r.Flags&unix.RTNH_F_LINKDOWN == 0 {
			found = true
		}
		return !found
	})
	return found
}
