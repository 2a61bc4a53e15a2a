package netdev

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/packet/ip6"
)

// localRouteTimeout limits awaitLocalRoute: after it, TCP would have repeated its SYN too.
const localRouteTimeout = time.Second

// splitULA returns an interface's addresses without its ULA on the gateway bridge, and that ULA or zero.
func splitULA(in *model.Interface) (others []netip.Prefix, ula netip.Prefix) {
	i := slices.IndexFunc(in.Addrs, func(p netip.Prefix) bool { return ip6.IsOnBridge(p.Addr()) })
	if i < 0 || !in.Gateway.IsValid() {
		return in.Addrs, ula
	}
	return slices.Delete(slices.Clone(in.Addrs), i, i+1), in.Addrs[i]
}

// addGateway6 gives a device that is up its ULA, if the interface has one, and its IPv6 routes.
// It does nothing in a namespace whose owner has turned IPv6 off.
func addGateway6(in *model.Interface, link netlink.Link, metric int) error {
	_, ula := splitULA(in)
	if !ula.IsValid() {
		return addRoutes6(in, link, metric)
	}
	err := netlink.AddrReplace(link, &netlink.Addr{IPNet: ipNet(ula), Flags: unix.IFA_F_NODAD})
	if errors.Is(err, unix.EACCES) { // disable_ipv6 is set, and /proc/sys is read-only
		return nil
	}
	if err != nil {
		return fmt.Errorf("add address %s: %w", ula, err)
	}
	awaitLocalRoute(ula.Addr())
	return addRoutes6(in, link, metric)
}

func addRoutes6(in *model.Interface, link netlink.Link, metric int) error {
	ranges := routes6(in)
	if len(ranges) == 0 {
		return nil
	}
	for _, p := range ranges {
		r := routeVia(in, link, gateway6(in), metric)
		r.Dst = ipNet(p)
		if err := netlink.RouteAdd(r); err != nil && !errors.Is(err, fs.ErrExist) {
			return fmt.Errorf("add route %s: %w", p, err)
		}
	}
	return deprecateLoopback6()
}

// gateway6 returns the IPv6 address of an interface's gateway.
func gateway6(in *model.Interface) netip.Addr { return cmp.Or(in.Gateway6, ip6.OnBridge(in.Gateway)) }

// hasLinkLocal reports whether an interface is on a bridge with an IPv6 subnet.
func hasLinkLocal(in *model.Interface) bool {
	addrs, _ := splitULA(in)
	return in.Bridge && len(addrs) > 1
}

// routes6 returns the IPv6 ranges that an interface reaches via its gateway.
func routes6(in *model.Interface) []netip.Prefix {
	switch _, ula := splitULA(in); {
	case in.Gateway6.IsValid():
		return in.Routes6
	case !ula.IsValid():
		return nil
	case len(in.Routes6) > 0:
		return in.Routes6
	}
	return []netip.Prefix{netip.PrefixFrom(netip.IPv6Unspecified(), 0)}
}

// deprecateLoopback6 keeps 127.0.0.1 the first address of localhost, for clients that try only one and servers on
// 0.0.0.0. In a namespace with IPv6, glibc returns ::1 first unless that is deprecated (RFC 6724 §6, rule 3).
// A deprecated address works like any other.
func deprecateLoopback6() error {
	const loopbackIndex = 1
	var forever uint32 = math.MaxUint32
	addr := &netlink.Addr{
		LinkIndex: loopbackIndex, IPNet: ipNet(netip.PrefixFrom(netip.IPv6Loopback(), 128)),
		Flags: unix.IFA_F_NOPREFIXROUTE, ValidLft: int(forever), PreferedLft: 0,
	}
	if err := netlink.AddrReplace(nil, addr); err != nil && !errors.Is(err, unix.EACCES) { // disable_ipv6 is set for lo
		return fmt.Errorf("deprecate ::1: %w", err)
	}
	return nil
}

// awaitLocalRoute returns when the namespace accepts packets for a new IPv6 address. Even without duplicate address
// detection the kernel adds that route in the background (addrconf_dad_work). A command that connects earlier
// would lose the answer to its first SYN.
func awaitLocalRoute(a netip.Addr) {
	for began := time.Now(); time.Since(began) < localRouteTimeout; time.Sleep(200 * time.Microsecond) {
		if routes, err := netlink.RouteGet(a.AsSlice()); err == nil && len(routes) > 0 && routes[0].Type == unix.RTN_LOCAL {
			return
		}
	}
}
