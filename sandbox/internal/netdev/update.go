package netdev

import (
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/netutil/ip6"
	"github.com/ovnd/ovnd/sandbox/internal/sys"
)

// UpdateAddrs makes the devices of a running sandbox gain or lose IPv6, so that they are as [Setup] would create
// them for s. Connections over IPv4 go on. It skips the interfaces whose addresses no device has.
func UpdateAddrs(s *model.Spec) error {
	present, err := netlink.AddrList(nil, netlink.FAMILY_V4)
	if err != nil {
		return fmt.Errorf("list addresses: %w", err)
	}
	for i := range s.Interfaces {
		in := &s.Interfaces[i]
		for _, have := range present {
			if have.Label != in.Name || len(in.Addrs) == 0 || !have.IP.Equal(in.Addrs[0].Addr().AsSlice()) {
				continue
			}
			link := &netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: have.LinkIndex}}
			if in.Gateway.IsValid() {
				err = updateGateway6(in, link)
			} else {
				err = replaceAddr(link, &have, kernelAddr(in, in.Addrs[0], hasIPv6Interface(s)), in.Addrs[0])
			}
			if err != nil {
				return fmt.Errorf("interface %s of network %s: %w", in.Name, in.NetworkName, err)
			}
		}
	}
	return nil
}

// updateGateway6 adds or removes the ULA and the IPv6 routes of the device on the gateway bridge.
func updateGateway6(in *model.Interface, link netlink.Link) error {
	// A VPN client does so, to keep traffic from bypassing its tunnel.
	disabled, _ := os.ReadFile(filepath.Join(sys.ProcSys, "net/ipv6/conf/all/disable_ipv6")) // a kernel without IPv6 has none
	if hasIPv6Addr(in) && string(disabled) == "1\n" {
		return errors.New("its program has set net.ipv6.conf.all.disable_ipv6")
	}
	if err := setIPv6Sysctls(in, sys.ProcSys); err != nil {
		return err
	}
	if err := addGateway6(in, link, 0); err != nil {
		return err
	}
	routes, err := netlink.RouteList(link, netlink.FAMILY_V6)
	if err != nil {
		return fmt.Errorf("list routes: %w", err)
	}
	for _, r := range routes {
		wanted := slices.ContainsFunc(routes6(in), func(p netip.Prefix) bool { return p.String() == r.Dst.String() })
		if wanted || !r.Gw.Equal(ip6.OnBridge(in.Gateway).AsSlice()) {
			continue
		}
		if err := netlink.RouteDel(&r); err != nil {
			return fmt.Errorf("remove route %s: %w", r.Dst, err)
		}
	}
	if hasIPv6Addr(in) {
		return nil
	}
	// The sysctl has removed the ULA already, unless /proc/sys is read-only.
	ula := ip6.PrefixOnBridge(in.Addrs[0])
	if err := netlink.AddrDel(link, &netlink.Addr{IPNet: ipNet(ula)}); err != nil && !errors.Is(err, unix.EADDRNOTAVAIL) {
		return fmt.Errorf("remove address %s: %w", ula, err)
	}
	return nil
}

// replaceAddr changes the form of the IPv4 address p: see kernelAddr. A device cannot have both forms at once.
// In between it has p as a /32 and a route to the subnet, so connections go on.
func replaceAddr(link netlink.Link, have, want *netlink.Addr, p netip.Prefix) error {
	const metric = 1 // beside the kernel's route, which ends with have
	single := &netlink.Addr{IPNet: ipNet(netip.PrefixFrom(p.Addr(), p.Addr().BitLen()))}
	isSingle := have.Peer == nil && have.IPNet.String() == single.IPNet.String() // as version 0.6 leaves it
	sameForm := (have.Peer == nil) == (want.Peer == nil) && !isSingle
	if sameForm || p.IsSingleIP() {
		return nil
	}
	route := &netlink.Route{LinkIndex: link.Attrs().Index, Scope: netlink.SCOPE_LINK, Dst: ipNet(p.Masked()), Src: have.IP, Priority: metric}
	if err := netlink.AddrReplace(link, single); err != nil {
		return fmt.Errorf("add address %s: %w", single.IPNet, err)
	}
	if err := netlink.RouteAdd(route); err != nil && !errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("add route %s: %w", route.Dst, err)
	}
	var err error
	if isSingle { // its route is not the kernel's, and would stay
		err = netlink.RouteDel(&netlink.Route{LinkIndex: route.LinkIndex, Scope: route.Scope, Dst: route.Dst})
	} else {
		err = netlink.AddrDel(link, have)
	}
	if err != nil {
		return fmt.Errorf("remove the earlier form of address %s: %w", p, err)
	}
	if err := netlink.AddrAdd(link, want); err != nil {
		return fmt.Errorf("add address %s: %w", p, err)
	}
	return errors.Join(netlink.AddrDel(link, single), netlink.RouteDel(route))
}
