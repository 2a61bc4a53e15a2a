package netdev

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// lastResort is the metric of default routes through the gateway bridge, because the engine may add its own later.
const lastResort = 1 << 16

// ExplainDevices adds the options that a container needs to a permission error.
func ExplainDevices(err error) error {
	if errors.Is(err, unix.EPERM) || errors.Is(err, unix.EACCES) {
		return fmt.Errorf("this user may not add devices to this network namespace: name another one with --pid or --netns, or start this container as root with --cap-add NET_ADMIN --device %s: %w", sys.TUNPath, err)
	}
	return err
}

// AddDevices creates the spec's interfaces, in addition to those that exist in the
// namespace. The first one is called device, if that is not empty, the others ovnd0 and
// so on. out means that another default route will be added. An existing default route
// stays in use: the interface on the gateway bridge is created, because the node
// expects it, but stays down.
func AddDevices(s *model.Spec, device string, out bool) ([]*os.File, error) {
	hasRoute, err := hasDefaultRoute()
	if err != nil {
		return nil, err
	}
	out = out || hasRoute
	hasIPv6, err := hasIPv6Address()
	if err != nil {
		return nil, err
	}
	for _, in := range s.Interfaces {
		staysDown := in.Gateway.IsValid() && out
		if hasIPv6Addr(&in) && !staysDown {
			hasIPv6 = true
		}
	}
	var queues []*os.File
	number := 0
	for i := range s.Interfaces {
		in := s.Interfaces[i]
		in.Name = device
		if in.Name == "" {
			in.Name, err = freeName(&number)
		}
		if err != nil {
			return queues, err
		}
		device = ""
		var q []*os.File
		if in.Gateway.IsValid() && out {
			q, err = createDevice(&in)
		} else {
			q, err = createInterface(&in, hasIPv6, lastResort)
		}
		queues = append(queues, q...)
		if err == nil && !in.Gateway.IsValid() {
			err = outrankDefaultRoute(&in)
		}
		if err != nil {
			return queues, fmt.Errorf("interface %s of network %s: %w", in.Name, in.NetworkName, err)
		}
	}
	return queues, nil
}

// outrankDefaultRoute gives the interface's subnets precedence over the same subnets at other
// interfaces: slirp4netns uses 10.0.2.0/24, which a network of the swarm may use too.
// It adds more specific routes. Only the default gateway and the own address of the
// other network remain reachable.
func outrankDefaultRoute(in *model.Interface) error {
	link, err := netlink.LinkByName(in.Name)
	if err != nil {
		return fmt.Errorf("find the device: %w", err)
	}
	routes, err := netlink.RouteList(nil, netlink.FAMILY_V4)
	if err != nil {
		return fmt.Errorf("list routes: %w", err)
	}
	for _, p := range in.Addrs {
		subnet := p.Masked()
		taken := slices.ContainsFunc(routes, func(r netlink.Route) bool {
			return r.LinkIndex != link.Attrs().Index && r.Dst != nil && r.Dst.String() == subnet.String()
		})
		if !taken || subnet.IsSingleIP() {
			continue
		}
		for _, half := range halves(subnet) {
			r := &netlink.Route{LinkIndex: link.Attrs().Index, Scope: netlink.SCOPE_LINK, Dst: ipNet(half), Src: p.Addr().AsSlice()}
			if err := netlink.RouteReplace(r); err != nil {
				return fmt.Errorf("add route %s: %w", half, err)
			}
		}
	}
	return nil
}

// halves splits a subnet into two.
func halves(p netip.Prefix) [2]netip.Prefix {
	upper := p.Addr().AsSlice()
	upper[p.Bits()/8] |= 0x80 >> (p.Bits() % 8)
	second, _ := netip.AddrFromSlice(upper)
	return [2]netip.Prefix{netip.PrefixFrom(p.Addr(), p.Bits()+1), netip.PrefixFrom(second, p.Bits()+1)}
}

// freeName returns the first unused device name, counting from number.
func freeName(number *int) (string, error) {
	for {
		name := fmt.Sprintf("ovnd%d", *number)
		*number++
		_, err := netlink.LinkByName(name)
		if _, missing := errors.AsType[netlink.LinkNotFoundError](err); missing {
			return name, nil
		}
		if err != nil {
			return "", fmt.Errorf("find a name for an interface: %w", err)
		}
	}
}

func hasDefaultRoute() (bool, error) {
	routes, err := netlink.RouteList(nil, netlink.FAMILY_V4)
	if err != nil {
		return false, fmt.Errorf("list routes: %w", err)
	}
	for _, r := range routes {
		if r.Dst == nil || r.Dst.IP.IsUnspecified() {
			return true, nil
		}
	}
	return false, nil
}

// hasIPv6Address reports whether this network namespace has an IPv6 address other than
// ::1.
func hasIPv6Address() (bool, error) {
	addrs, err := netlink.AddrList(nil, netlink.FAMILY_V6)
	if err != nil {
		return false, fmt.Errorf("list IPv6 addresses: %w", err)
	}
	return slices.ContainsFunc(addrs, func(a netlink.Addr) bool { return !a.IP.IsLoopback() }), nil
}
