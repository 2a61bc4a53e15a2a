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

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/packet/ip6"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// UpdateAddrs makes the devices of a running sandbox gain or lose IPv6, so that they are as [Setup] would create
// them for s. Connections over IPv4 go on. It skips the interfaces whose addresses no device has.
func UpdateAddrs(s *model.Spec) error {
	return eachDevice(s, func(in *model.Interface, link netlink.Link, have *netlink.Addr) error {
		if err := replaceAddr(link, have, kernelAddr(in, in.Addrs[0], hasIPv6Interface(s)), in.Addrs[0]); err != nil {
			return err
		}
		if !in.Gateway.IsValid() || in.Standby {
			return nil
		}
		return updateGateway6(in, link)
	})
}

// MoveDefaultRoute moves the routes via gateways from the interfaces on standby to the active interface.
func MoveDefaultRoute(s *model.Spec) error {
	err := eachDevice(s, func(in *model.Interface, link netlink.Link, _ *netlink.Addr) error {
		if !in.Standby {
			return nil
		}
		if err := netlink.RouteDel(routeVia(in, link, in.Gateway, 0)); err != nil && !errors.Is(err, unix.ESRCH) {
			return fmt.Errorf("remove default route by %s: %w", in.Gateway, err)
		}
		return removeGateway6(in, link)
	})
	return errors.Join(err, eachDevice(s, func(in *model.Interface, link netlink.Link, _ *netlink.Addr) error {
		return addDefaultRoute(in, link, 0)
	}), UpdateAddrs(s), eachDevice(s, pinGateway6))
}

// pinGateway6 gives a device with a ULA a static neighbour entry for its gateway. Without a link-local address, the
// kernel solicits no neighbour for the open connections from the addresses of other devices.
func pinGateway6(in *model.Interface, link netlink.Link, _ *netlink.Addr) error {
	if _, ula := splitULA(in); !ula.IsValid() || !in.Ethernet {
		return nil
	}
	mac := encap.EndpointMAC(in.Gateway)
	return netlink.NeighSet(&netlink.Neigh{LinkIndex: link.Attrs().Index, IP: gateway6(in).AsSlice(), HardwareAddr: mac[:], State: netlink.NUD_PERMANENT})
}

// eachDevice calls f for the interfaces whose devices have their IPv4 addresses.
func eachDevice(s *model.Spec, f func(in *model.Interface, link netlink.Link, have *netlink.Addr) error) error {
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
			if err := f(in, &netlink.Device{Index: have.LinkIndex}, &have); err != nil {
				return fmt.Errorf("interface %s of network %s: %w", in.Name, in.NetworkName, err)
			}
		}
	}
	return nil
}

// updateGateway6 adds or removes the ULA and the IPv6 routes of the device with the default route.
func updateGateway6(in *model.Interface, link netlink.Link) error {
	// A VPN client does so, to keep traffic from bypassing its tunnel.
	disabled, _ := os.ReadFile(filepath.Join(sys.ProcSys, "net/ipv6/conf/all/disable_ipv6")) // a kernel without IPv6 has none
	if len(routes6(in)) > 0 && string(disabled) == "1\n" {
		return errors.New("its program has set net.ipv6.conf.all.disable_ipv6")
	}
	if !hasLinkLocal(in) { // otherwise IPv6 stays on, with the container's own settings
		if err := setIPv6Sysctls(in, sys.ProcSys); err != nil {
			return err
		}
	}
	if err := addGateway6(in, link, 0); err != nil {
		return err
	}
	return removeGateway6(in, link)
}

// removeGateway6 removes the ULA and those routes via the gateway that the interface no longer has.
func removeGateway6(in *model.Interface, link netlink.Link) error {
	routes, err := netlink.RouteList(link, netlink.FAMILY_V6)
	if err != nil {
		return fmt.Errorf("list routes: %w", err)
	}
	for _, r := range routes {
		wanted := slices.ContainsFunc(routes6(in), func(p netip.Prefix) bool { return p.String() == r.Dst.String() })
		if wanted || !r.Gw.Equal(gateway6(in).AsSlice()) {
			continue
		}
		if err := netlink.RouteDel(&r); err != nil {
			return fmt.Errorf("remove route %s: %w", r.Dst, err)
		}
	}
	if hasIPv6Addr(in) {
		return nil
	}
	// The device may lack the ULA, or IPv6 altogether.
	ula := ip6.PrefixOnBridge(in.Addrs[0])
	err = netlink.AddrDel(link, &netlink.Addr{IPNet: ipNet(ula)})
	if err != nil && !errors.Is(err, unix.EADDRNOTAVAIL) && !errors.Is(err, unix.ENXIO) && !errors.Is(err, unix.EOPNOTSUPP) {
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
