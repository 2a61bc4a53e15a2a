package netdev

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/netutil/ip6"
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

// addGateway6 gives a device that is up its ULA on the gateway bridge and a default route, if the interface has a
// ULA. It does nothing in a namespace whose owner has turned IPv6 off.
func addGateway6(in *model.Interface, link netlink.Link, metric int) error {
	_, ula := splitULA(in)
	if !ula.IsValid() {
		return nil
	}
	err := netlink.AddrAdd(link, &netlink.Addr{IPNet: ipNet(ula), Flags: unix.IFA_F_NODAD})
	if errors.Is(err, unix.EACCES) { // disable_ipv6 is set, and /proc/sys is read-only
		return nil
	}
	if err != nil {
		return fmt.Errorf("add address %s: %w", ula, err)
	}
	if err := addDefaultRoute(link, ip6.OnBridge(in.Gateway), metric); err != nil {
		return err
	}
	awaitLocalRoute(ula.Addr())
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

// PrepareHotplug reports whether this namespace has IPv6 once it has the interfaces of s. If these bring IPv6, it
// gives the present IPv4 addresses subnets of their own, as addAddresses would have.
func PrepareHotplug(s *model.Spec) (hasIPv6 bool, err error) {
	if hasIPv6, err = hasIPv6Address(); err != nil || hasIPv6 || !hasIPv6Interface(s) {
		return hasIPv6, err
	}
	addrs, err := netlink.AddrList(nil, netlink.FAMILY_V4)
	if err != nil {
		return true, fmt.Errorf("list addresses: %w", err)
	}
	routes, err := netlink.RouteList(nil, netlink.FAMILY_V4)
	if err != nil {
		return true, fmt.Errorf("list routes: %w", err)
	}
	for _, a := range addrs {
		onBridge := slices.ContainsFunc(routes, func(r netlink.Route) bool { return r.LinkIndex == a.LinkIndex && r.Gw != nil })
		if ones, bits := a.Mask.Size(); ones == bits || onBridge || a.Peer != nil || a.IP.IsLoopback() {
			continue
		}
		if err := narrow(a); err != nil {
			return true, fmt.Errorf("address %s: %w", a.IPNet, err)
		}
	}
	return true, nil
}

// narrow replaces an address by a /32 and a route to its subnet. The device keeps both all the time, so connections go on.
func narrow(a netlink.Addr) error {
	const metric = 1 // beside the kernel's route, which ends with a
	addr, _ := netip.AddrFromSlice(a.IP.To4())
	bits, _ := a.Mask.Size()
	link := &netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: a.LinkIndex}}
	if err := netlink.AddrAdd(link, &netlink.Addr{IPNet: ipNet(netip.PrefixFrom(addr, addr.BitLen()))}); err != nil {
		return err
	}
	subnet := ipNet(netip.PrefixFrom(addr, bits).Masked())
	if err := netlink.RouteAdd(&netlink.Route{LinkIndex: a.LinkIndex, Scope: netlink.SCOPE_LINK, Dst: subnet, Src: a.IP, Priority: metric}); err != nil {
		return err
	}
	return netlink.AddrDel(link, &a)
}
