package netmon

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// shortestRoute is the prefix length below which an IPv4 route counts as a default
// route: VPNs split the default route into two or more.
const shortestRoute = 8

// MachineRoutes returns the networks that this machine has addresses on or routes to,
// in all routing tables. Default routes are left out. The subnets of a new swarm must not hide them.
func MachineRoutes() ([]netip.Prefix, error) {
	routes, err := netlink.RouteListFiltered(netlink.FAMILY_V4, &netlink.Route{Table: unix.RT_TABLE_UNSPEC}, netlink.RT_FILTER_TABLE)
	if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) { // a VPN is adding routes: the list has most of them
		return nil, fmt.Errorf("routes of this machine: %w", err)
	}
	var list []netip.Prefix
	for i := range routes {
		dst := routes[i].Dst
		if dst == nil {
			continue
		}
		addr, ok := netip.AddrFromSlice(dst.IP)
		bits, _ := dst.Mask.Size()
		if ok && bits >= shortestRoute && !addr.Unmap().IsMulticast() {
			list = append(list, netip.PrefixFrom(addr.Unmap(), bits))
		}
	}
	return list, nil
}
