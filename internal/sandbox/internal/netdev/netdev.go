package netdev

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	"github.com/moby/sys/user"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/tun"
	"github.com/ovnd/ovnd/dataplane/veth"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
	"github.com/ovnd/ovnd/internal/sandbox/sockets"
)

// Setup creates the interfaces of s in this process's network namespace and
// returns their queues in order.
func Setup(s *model.Spec) ([]*os.File, error) {
	if !protocol.HasOwnNetwork(s) {
		return nil, nil
	}
	if err := networkSysctls(sys.ProcSys); err != nil {
		return nil, err
	}
	if slices.ContainsFunc(s.Interfaces, func(in model.Interface) bool { return in.Bridge }) {
		// Docker's containers inherit it from the machine. /proc/sys may be read-only.
		_ = os.WriteFile(filepath.Join(sys.ProcSys, "net/ipv4/ip_forward"), []byte("1"), 0)
	}
	lo, err := netlink.LinkByName("lo")
	if err != nil {
		return nil, fmt.Errorf("find lo: %w", err)
	}
	if err := netlink.LinkSetUp(lo); err != nil {
		return nil, fmt.Errorf("set lo up: %w", err)
	}
	var queues []*os.File
	for i := range s.Interfaces {
		in := &s.Interfaces[i]
		q, err := createInterface(in, hasIPv6Interface(s), 0)
		if err != nil {
			return nil, fmt.Errorf("interface %s of network %s: %w", in.Name, in.NetworkName, err)
		}
		queues = append(queues, q...)
	}
	if !s.NetAdmin {
		// Where that is not possible, the node reaches the sandbox by its interfaces alone.
		_ = sockets.Prepare(sys.ProcSys)
	}
	return queues, nil
}

// networkSysctls allows the command two things that otherwise need capabilities:
// listening on ports below 1024 and ICMP echo sockets.
//
// It also exempts "destination unreachable" from ICMP's rate limits. A load balancer moves a UDP flow when the task
// refuses it, and all of its flows have one address, to which Linux would send one refusal a second.
func networkSysctls(sys string) error {
	mapped, _ := user.CurrentProcessGIDMap() // without it only this process's group may ping
	for _, s := range []struct{ name, value string }{
		{"net/ipv4/ip_unprivileged_port_start", "0"},
		{"net/ipv4/ping_group_range", pingGroups(int64(unix.Getegid()), mapped)},
		{"net/ipv4/icmp_ratemask", "6160"},    // Linux's default without type 3
		{"net/ipv6/icmp/ratemask", "0,3-127"}, // Linux's default without type 1
	} {
		err := os.WriteFile(filepath.Join(sys, s.name), []byte(s.value), 0)
		// In containers /proc/sys may be read-only. The sandbox is useful without these
		// settings.
		if err != nil && !errors.Is(err, unix.EROFS) && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("set sysctl: %w", err)
		}
	}
	return nil
}

// pingGroups returns the widest value of ping_group_range that begins with the group own. The
// kernel refuses IDs that are not mapped, and compares the IDs outside of the namespace.
func pingGroups(own int64, mapped []user.IDMap) string {
	last := own
	if i := slices.IndexFunc(mapped, func(m user.IDMap) bool { return m.ID == own }); i >= 0 {
		highest := mapped[i].ParentID
		for _, m := range mapped[i:] {
			if end := m.ParentID + m.Count - 1; m.ID >= own && end > highest {
				last, highest = m.ID+m.Count-1, end
			}
		}
	}
	return fmt.Sprintf("%d %d", own, min(last, math.MaxInt32))
}

// Hotplug adds an interface to the namespace of a running sandbox, and returns its queues. If the interface
// brings IPv6, the earlier ones need [UpdateAddrs].
func Hotplug(in *model.Interface) ([]*os.File, error) {
	hasIPv6, err := hasIPv6Address()
	if err != nil {
		return nil, err
	}
	return createInterface(in, hasIPv6 || hasIPv6Addr(in), 0)
}

// createInterface creates the device and returns its queues. hasIPv6 is set if the namespace has, or will get,
// an IPv6 address: see kernelAddr. metric is that of the routes via the gateway; 0: the kernel's default.
func createInterface(in *model.Interface, hasIPv6 bool, metric int) ([]*os.File, error) {
	queues, err := createDevice(in)
	if err != nil {
		return nil, err
	}
	if err := setIPv6Sysctls(in, sys.ProcSys); err != nil {
		return nil, err
	}
	link, err := netlink.LinkByName(in.Name)
	if err != nil {
		return nil, fmt.Errorf("find the device: %w", err)
	}
	if err := prepareEthernet(in, link, sys.ProcSys); err != nil {
		return nil, err
	}
	if err := addAddresses(in, link, hasIPv6); err != nil {
		return nil, err
	}
	if err := setLinkUp(in, link, queues); err != nil {
		return nil, fmt.Errorf("set up: %w", err)
	}
	for _, p := range in.Routes {
		r := &netlink.Route{LinkIndex: link.Attrs().Index, Scope: netlink.SCOPE_LINK, Dst: ipNet(p.Masked())}
		if err := netlink.RouteAdd(r); err != nil && !errors.Is(err, fs.ErrExist) {
			return nil, fmt.Errorf("add route %s: %w", r.Dst, err)
		}
	}
	if err := addMulticastRoutes(in, link); err != nil {
		return nil, err
	}
	if err := addDefaultRoute(in, link, metric); err != nil {
		return queues, err
	}
	if hasLinkLocal(in) {
		awaitLocalRoute(in.Addrs[1].Addr())
	}
	return queues, addGateway6(in, link, metric)
}

// createDevice creates the device without addresses and routes.
func createDevice(in *model.Interface) ([]*os.File, error) {
	if in.Veth {
		socket, err := veth.Create(in.Name, in.MAC, in.MTU)
		return []*os.File{socket}, err
	}
	if in.Ethernet {
		return tun.CreateTAP(in.Name, in.MAC, in.MTU, in.Queues)
	}
	return tun.Create(in.Name, in.MTU, in.Queues)
}

// setLinkUp sets the device up, and returns when it carries packets in both directions.
func setLinkUp(in *model.Interface, link netlink.Link, queues []*os.File) error {
	switch err := netlink.LinkSetUp(link); {
	case err != nil:
		return err
	case in.Veth:
		return veth.AwaitCarrier(queues[0], in.Name)
	case in.Ethernet:
		return setOperational(link)
	}
	return nil
}

// addAddresses sets the device's addresses, except for its ULA: see addGateway6.
func addAddresses(in *model.Interface, link netlink.Link, hasIPv6 bool) error {
	addrs, _ := splitULA(in)
	for _, p := range addrs {
		if err := netlink.AddrAdd(link, kernelAddr(in, p, hasIPv6)); err != nil {
			return fmt.Errorf("add address %s: %w", p, err)
		}
	}
	return nil
}

// kernelAddr returns an address of an interface in the form that its device gets.
//
// If the namespace has IPv6, glibc sorts the IPv4 addresses of a name by the number of leading bits that they
// share with the device's address, if both are in its subnet (sysdeps/posix/getaddrinfo.c, rule 9). Clients would
// then always use the same tasks of a service without a VIP. The form "10.0.1.5 peer 10.0.1.0/24" avoids that:
// the sort takes the peer for the device's address, and finds no subnet for 10.0.1.5. getifaddrs(3) and
// SIOCGIFNETMASK still report 10.0.1.5/24, which servers need that trust their own subnet.
// No name leads to the gateway bridge or the ingress network, so these keep the usual form. So do bridges, where scripts parse it.
func kernelAddr(in *model.Interface, p netip.Prefix, hasIPv6 bool) *netlink.Addr {
	// Duplicate address detection is not needed, because the swarm's allocator gives each address only once.
	addr := &netlink.Addr{IPNet: ipNet(p), Flags: unix.IFA_F_NODAD}
	hasNames := !in.OnGatewayBridge() && !in.Ingress
	if hasIPv6 && hasNames && !in.Bridge && p.Addr().Is4() && p != p.Masked() {
		addr.Peer = ipNet(p.Masked())
	}
	return addr
}

// addDefaultRoute adds the default route of IPv4, if the interface has it. A default route that the container has set stays.
func addDefaultRoute(in *model.Interface, link netlink.Link, metric int) error {
	if !in.Gateway.IsValid() || in.Standby {
		return nil
	}
	err := netlink.RouteAdd(routeVia(in, link, in.Gateway, metric))
	if err == nil || in.LeadsOut && errors.Is(err, fs.ErrExist) {
		return nil
	}
	return fmt.Errorf("add default route by %s: %w", in.Gateway, err)
}

// routeVia returns a default route. A network may have larger packets than the gateway bridge behind it.
func routeVia(in *model.Interface, link netlink.Link, gateway netip.Addr, metric int) *netlink.Route {
	r := &netlink.Route{LinkIndex: link.Attrs().Index, Gw: gateway.AsSlice(), Priority: metric}
	if in.LeadsOut && in.MTU > model.GatewayMTU {
		r.MTU = model.GatewayMTU
	}
	return r
}

// setIPv6Sysctls prevents the kernel from sending its own IPv6 packets to the overlay.
// Without an IPv6 address it turns IPv6 off, like Docker. With one it turns off
// duplicate address detection and router solicitation, which only cause delay.
func setIPv6Sysctls(in *model.Interface, sys string) error {
	set := map[string]string{"disable_ipv6": "1"}
	if hasIPv6Addr(in) {
		set = map[string]string{"disable_ipv6": "0", "accept_dad": "0", "accept_ra": "0", "addr_gen_mode": "1"}
	}
	if hasLinkLocal(in) {
		set["addr_gen_mode"] = "0" // from the MAC, as the switch expects
	}
	for name, value := range set {
		path := filepath.Join(sys, "net/ipv6/conf", in.Name, name)
		err := os.WriteFile(path, []byte(value), 0)
		if errors.Is(err, fs.ErrNotExist) && !hasIPv6Addr(in) {
			return nil // a kernel without IPv6
		}
		if err != nil && !errors.Is(err, unix.EROFS) {
			return fmt.Errorf("set sysctl: %w", err)
		}
	}
	return nil
}

func ipNet(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

func hasIPv6Interface(s *model.Spec) bool {
	return slices.ContainsFunc(s.Interfaces, func(in model.Interface) bool { return hasIPv6Addr(&in) })
}

func hasIPv6Addr(in *model.Interface) bool {
	return slices.ContainsFunc(in.Addrs, func(p netip.Prefix) bool { return p.Addr().Is6() })
}
