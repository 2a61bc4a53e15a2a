package lab

import (
	"fmt"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// SetCongestion selects the congestion control of the host's future TCP connections, whichever
// program opens or accepts them. It applies to the routes that exist: call it again after adding an
// address or a route.
//
// It sets the routes' congctl, as ip-route(8) does. The namespace's default cannot be used: that
// is limited to the machine's net.ipv4.tcp_allowed_congestion_control, which lacks CUBIC where BBR
// is the default.
func (h *Host) SetCongestion(name string) error {
	routes, err := h.nl.RouteListFiltered(netlink.FAMILY_ALL, &netlink.Route{Table: unix.RT_TABLE_UNSPEC}, netlink.RT_FILTER_TABLE)
	if err != nil {
		return fmt.Errorf("lab: %s: routes: %w", h.name, err)
	}
	for _, r := range routes {
		if r.Congctl == name || !carriesTCP(&r) {
			continue
		}
		r.Congctl, r.Flags = name, 0 // flags of a listed route, such as linkdown, cannot be set
		if err := h.nl.RouteReplace(&r); err != nil {
			return fmt.Errorf("lab: %s: congestion control %q for the route to %v: %w", h.name, name, r.Dst, err)
		}
	}
	return nil
}

// carriesTCP reports whether a route leads to other hosts, or to this one over IPv4.
func carriesTCP(r *netlink.Route) bool {
	if r.Type == unix.RTN_LOCAL {
		return r.Family == unix.AF_INET
	}
	linkLocal := r.Dst != nil && r.Dst.IP.IsLinkLocalUnicast()
	return r.Type == unix.RTN_UNICAST && !linkLocal
}
