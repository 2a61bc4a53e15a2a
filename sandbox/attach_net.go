package sandbox

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// attachDevices creates the spec's interfaces, in addition to those that exist in the
// namespace. The first one is called device, if that is not empty, the others ovnd0 and
// so on. out means that another default route will be added. An existing default route
// stays in use: the interface on the gateway bridge is created, because the node
// expects it, but stays down.
func attachDevices(s *Spec, device string, out bool) ([]*os.File, error) {
	hasRoute, err := hasDefaultRoute()
	if err != nil {
		return nil, err
	}
	out = out || hasRoute
	hasIPv6, err := hasIPv6Address()
	if err != nil {
		return nil, err
	}
	var queues []*os.File
	number := 0
	for i := range s.Interfaces {
		in := s.Interfaces[i]
		if in.Name = device; in.Name == "" {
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
			gateway := in.Gateway
			in.Gateway = netip.Addr{} // see lastResort
			q, err = createInterface(&in, hasIPv6 || hasIPv6Interface(s))
			in.Gateway = gateway
		}
		if err == nil && in.Gateway.IsValid() && !out {
			err = addLastResortRoute(&in)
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

// addLastResortRoute adds a default route through the gateway bridge with a low priority,
// because the engine may add its own default route later.
func addLastResortRoute(in *Interface) error {
	const metric = 1 << 16
	link, err := netlink.LinkByName(in.Name)
	if err != nil {
		return fmt.Errorf("find the device: %w", err)
	}
	if err := netlink.RouteAdd(&netlink.Route{LinkIndex: link.Attrs().Index, Gw: in.Gateway.AsSlice(), Priority: metric}); err != nil {
		return fmt.Errorf("add default route by %s: %w", in.Gateway, err)
	}
	return nil
}

// outrankDefaultRoute gives the interface's subnets precedence over the same subnets at other
// interfaces: slirp4netns uses 10.0.2.0/24, which a network of the swarm may use too.
// It adds more specific routes. Only the default gateway and the own address of the
// other network remain reachable.
func outrankDefaultRoute(in *Interface) error {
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

// attachResolver opens the resolver's sockets at a free loopback address. In Docker's
// containers 127.0.0.11 belongs to Docker's resolver.
func attachResolver(s *Spec, path string) (*resolvFile, []*os.File, error) {
	f, err := readResolv(path)
	if err != nil {
		return nil, nil, err
	}
	addr, _, sockets, err := freeResolver(f)
	f.ours = bytes.ReplaceAll(s.ResolvConf, []byte(ResolverAddr.Addr().String()), []byte(addr.String()))
	return f, sockets, err
}

// maxResolvers limits the connections of one container.
const maxResolvers = 32

// freeResolver opens the resolver's sockets at a loopback address that is free and is
// not a name server in f. It tries the addresses in order. taken has the addresses
// before it, at which other resolvers listen: see redirectNames.
func freeResolver(f *resolvFile) (at netip.Addr, taken []netip.Addr, sockets []*os.File, err error) {
	addr := ResolverAddr.Addr()
	for range maxResolvers {
		if !f.serves(addr) {
			files, err := openResolverAt(netip.AddrPortFrom(addr, ResolverAddr.Port()))
			switch {
			case errors.Is(err, unix.EADDRINUSE):
				closeFiles(sockets)
				taken, sockets = append(taken, addr), nil
			case err != nil:
				closeFiles(sockets)
				return at, nil, nil, fmt.Errorf("open the resolver's socket: %w", err)
			case sockets == nil:
				at, sockets = addr, files
			default:
				closeFiles(files)
			}
		}
		addr = addr.Next()
	}
	if sockets == nil {
		return at, nil, nil, fmt.Errorf("no loopback address from %s on is free for a resolver: a container can have %d connections", ResolverAddr.Addr(), maxResolvers)
	}
	return at, taken, sockets, nil
}

// A resolvFile is a resolv.conf that is replaced while attached. Containers that share
// a namespace share the file by a mount, so it is written in place. The original lines
// stay in it as comments, so that they can be restored after a kill.
type resolvFile struct {
	path      string // empty: none
	was, ours []byte
}

const resolvMark = "#ovnd# "

// readResolv reads the original file, even if it is replaced at the moment.
func readResolv(path string) (*resolvFile, error) {
	f := &resolvFile{path: path}
	if path == "" {
		return f, nil
	}
	b, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	f.was = unmarkResolv(b)
	return f, nil
}

// unmarkResolv returns the original of a file that markResolv created, and other files
// unchanged.
func unmarkResolv(b []byte) []byte {
	if !bytes.HasPrefix(b, []byte(resolvMark)) {
		return b
	}
	var was []byte
	for line := range bytes.Lines(b) {
		if rest, marked := bytes.CutPrefix(line, []byte(resolvMark)); marked {
			was = append(was, rest...)
		}
	}
	// The first line explains the file.
	_, was, _ = bytes.Cut(was, []byte("\n"))
	return was
}

// markResolv returns the replacement, after the original as comments.
func markResolv(was, ours []byte) []byte {
	out := []byte(resolvMark + "replaced by ovnd while attached; the original follows\n")
	for line := range bytes.Lines(was) {
		out = append(append(out, resolvMark...), line...)
	}
	if len(was) > 0 && was[len(was)-1] != '\n' {
		out = append(out, '\n')
	}
	return append(out, ours...)
}

// serves reports whether the original file names a resolver at addr.
func (f *resolvFile) serves(addr netip.Addr) bool {
	for line := range strings.Lines(string(f.was)) {
		if w := strings.Fields(line); len(w) > 1 && w[0] == "nameserver" && w[1] == addr.String() {
			return true
		}
	}
	return false
}

func (f *resolvFile) replace() error {
	if f.path == "" || len(f.ours) == 0 {
		return nil
	}
	if err := os.WriteFile(f.path, markResolv(f.was, f.ours), 0o644); err != nil {
		return fmt.Errorf("names: %w", err)
	}
	return nil
}

// restore restores the original, unless another program has changed the file.
func (f *resolvFile) restore() {
	if f.path == "" {
		return
	}
	if b, err := os.ReadFile(f.path); err == nil && bytes.Equal(b, markResolv(f.was, f.ours)) {
		_ = os.WriteFile(f.path, f.was, 0o644) // if this fails, the comments still contain the original
	}
}
