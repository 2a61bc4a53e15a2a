package cluster

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/moby/moby/v2/errdefs"

	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/host/netmon"
	"github.com/ovnd/ovnd/internal/tcp/httpconnect"
)

// dockerListenAddr is the listen address that the docker CLI sends if the user gave no
// --listen-addr.
const dockerListenAddr = "0.0.0.0:2377"

// ResolveAddr parses an address as Docker's --listen-addr, --advertise-addr and
// --data-path-addr accept it: an IP address or a network interface, with or without a
// port. Without one the result has defaultPort. An interface may have one address of
// each family; IPv4 is preferred.
func ResolveAddr(s string, defaultPort uint16) (netip.AddrPort, error) {
	if addr, err := netip.ParseAddr(s); err == nil {
		return netip.AddrPortFrom(addr.Unmap(), defaultPort), nil
	}
	host, port := s, defaultPort
	if h, p, err := net.SplitHostPort(s); err == nil {
		n, err := strconv.ParseUint(p, 10, 16)
		if err != nil {
			return netip.AddrPort{}, invalid("address %q: port %q is not a number from 0 to 65535", s, p)
		}
		host, port = h, uint16(n)
	}
	if addr, err := netip.ParseAddr(host); err == nil {
		return netip.AddrPortFrom(addr.Unmap(), port), nil
	}
	addr, err := interfaceAddr(host)
	if err != nil {
		return netip.AddrPort{}, errdefs.InvalidParameter(fmt.Errorf("address %q must be an IP address or network interface (with optional port number): %w", s, err))
	}
	return netip.AddrPortFrom(addr, port), nil
}

func interfaceAddr(name string) (netip.Addr, error) {
	ifc, err := net.InterfaceByName(name)
	if err != nil {
		return netip.Addr{}, fmt.Errorf("no interface %q", name)
	}
	addrs, err := ifc.Addrs()
	if err != nil {
		return netip.Addr{}, err
	}
	var v4, v6, linkLocal netip.Addr
	for _, a := range addrs {
		p, err := netip.ParsePrefix(a.String())
		if err != nil {
			continue
		}
		if p.Addr().IsLinkLocalUnicast() {
			linkLocal = p.Addr()
			continue
		}
		seen := &v6
		if p.Addr().Is4() {
			seen = &v4
		}
		if seen.IsValid() {
			return netip.Addr{}, fmt.Errorf("interface %s has more than one address of a family (%s and %s): name one of the addresses", name, seen, p.Addr())
		}
		*seen = p.Addr()
	}
	switch {
	case v4.IsValid():
		return v4, nil
	case v6.IsValid():
		return v6, nil
	case linkLocal.IsValid():
		return netip.Addr{}, fmt.Errorf("interface %s has only the link-local address %s, which other nodes cannot use: give it another one, or name another interface", name, linkLocal)
	}
	return netip.Addr{}, fmt.Errorf("interface %s has no usable IPv4 or IPv6 address", name)
}

// interfaceOf returns the name of the interface that has an address, or "".
func interfaceOf(addr netip.Addr) string {
	all, _ := net.Interfaces() // then none has it
	for _, ifc := range all {
		addrs, _ := ifc.Addrs() // likewise
		if slices.ContainsFunc(addrs, func(a net.Addr) bool { return strings.HasPrefix(a.String(), addr.String()+"/") }) {
			return ifc.Name
		}
	}
	return ""
}

// defaultAddr returns the address that a node advertises by default: its local address
// on the route to joinAddr, or to the proxy that leads there. For the first node it is that
// on the default route. Without a default route it is loopback, so that only nodes on this
// machine can join.
func defaultAddr(joinAddr string) (netip.Addr, error) {
	if joinAddr != "" {
		addr, err := netmon.AddrTowards(answeringAddr(joinAddr))
		if proxy, _ := httpconnect.Proxy(joinAddr); err != nil && proxy != nil {
			addr, err = netmon.AddrTowards(httpconnect.Address(proxy))
		}
		if err != nil {
			return netip.Addr{}, fmt.Errorf("%w %s: %w", errNoRoute, joinAddr, err)
		}
		return addr, nil
	}
	return netmon.DefaultAddr(), nil
}

// completeAddrs sets missing addresses and ports. The listen and the advertised address
// default to each other.
func (s *startConfig) completeAddrs() error {
	if s.AdvertiseName != "" && !s.AdvertiseAddr.Addr().IsValid() {
		addr, err := lookUpSelf(s.AdvertiseName, netip.Addr{})
		if err != nil {
			return err
		}
		s.AdvertiseAddr, s.Fixed = netip.AddrPortFrom(addr, s.AdvertiseAddr.Port()), true
	}
	if !s.AdvertiseAddr.Addr().IsValid() || s.AdvertiseAddr.Addr().IsUnspecified() {
		addr := s.ListenAddr.Addr()
		if !addr.IsValid() || addr.IsUnspecified() {
			var err error
			if addr, err = defaultAddr(s.joinAddr); err != nil {
				return err
			}
		}
		s.AdvertiseAddr = netip.AddrPortFrom(addr, s.AdvertiseAddr.Port())
	}
	if s.AdvertiseAddr.Port() == 0 {
		port := s.ListenAddr.Port()
		if port == 0 {
			port = statedir.DefaultSwarmPort
		}
		s.AdvertiseAddr = netip.AddrPortFrom(s.AdvertiseAddr.Addr(), port)
	}
	if !s.ListenAddr.Addr().IsValid() {
		listen := s.AdvertiseAddr.Addr()
		if !netmon.IsLocal(listen) { // a router forwards its ports
			listen = anywhere(listen)
		}
		s.ListenAddr = netip.AddrPortFrom(listen, s.ListenAddr.Port())
	}
	if s.ListenAddr.Port() == 0 {
		s.ListenAddr = netip.AddrPortFrom(s.ListenAddr.Addr(), s.AdvertiseAddr.Port())
	}
	if !s.DataPathAddr.IsValid() {
		s.DataPathAddr = s.AdvertiseAddr.Addr()
	}
	return nil
}

// anywhere returns the address that stands for all addresses of a family.
func anywhere(family netip.Addr) netip.Addr {
	if family.Is6() {
		return netip.IPv6Unspecified()
	}
	return netip.IPv4Unspecified()
}

// BindAddr returns the address at which this machine receives what others send to addr: addr
// itself or, if a router has that and forwards its ports, the machine's default address.
func BindAddr(addr netip.Addr) netip.Addr {
	if !netmon.IsLocal(addr) {
		if local, err := defaultAddr(""); err == nil && local.Is4() == addr.Is4() && !local.IsLoopback() {
			return local
		}
	}
	return addr
}

// IsAddress distinguishes an IP address, with or without a port, from the name of a
// network interface.
func IsAddress(s string) bool {
	_, err := netip.ParseAddr(s)
	if err != nil {
		_, err = netip.ParseAddrPort(s)
	}
	return err == nil
}

// overrideAddrs applies the addresses of Config.
func (c *Cluster) overrideAddrs(sc *startConfig) {
	if c.cfg.ListenAddr.Addr().IsValid() {
		sc.ListenAddr = c.cfg.ListenAddr
	}
	if c.cfg.AdvertiseAddr.Addr().IsValid() {
		sc.AdvertiseAddr, sc.Fixed = c.cfg.AdvertiseAddr, !c.cfg.AdvertiseInterface
	}
	if c.cfg.AdvertiseInterface {
		sc.Interface = interfaceOf(sc.AdvertiseAddr.Addr())
	}
	if c.cfg.AdvertiseName != "" {
		sc.AdvertiseName, sc.AdvertiseAddr = c.cfg.AdvertiseName, c.cfg.AdvertiseAddr
	}
	if c.cfg.DataPathAddr.IsValid() {
		sc.DataPathAddr = c.cfg.DataPathAddr
	}
}

// lookupTimeout limits one DNS lookup.
const lookupTimeout = 5 * time.Second

// hostNamePattern matches host names (RFC 1123), except those whose last label is a number: these
// are mistyped addresses.
var hostNamePattern = regexp.MustCompile(`^([A-Za-z0-9_][A-Za-z0-9_-]*\.)*[A-Za-z0-9_-]*[A-Za-z][A-Za-z0-9_-]*\.?$`)

// SplitHostName splits the value of --advertise-addr into a host name and a port, which is 0 if it is
// missing. It reports false for IP addresses, names of network interfaces and malformed values.
func SplitHostName(s string) (name string, port uint16, ok bool) {
	name = s
	if host, p, err := net.SplitHostPort(s); err == nil {
		n, err := strconv.ParseUint(p, 10, 16)
		if err != nil {
			return "", 0, false
		}
		name, port = host, uint16(n)
	}
	_, err := net.InterfaceByName(name)
	return name, port, err != nil && hostNamePattern.MatchString(name)
}

// lookUpSelf returns the address of this node's advertised name. It keeps the address had while the
// name has it, and otherwise prefers that family, or IPv4.
func lookUpSelf(name string, had netip.Addr) (netip.Addr, error) {
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()
	addrs, err := net.DefaultResolver.LookupNetIP(ctx, "ip", name)
	if err != nil {
		return had, invalid("--advertise-addr: %q must be an IP address, a network interface or a host name: %v", name, err)
	}
	for i, a := range addrs {
		addrs[i] = a.Unmap()
	}
	if name != "localhost" {
		addrs = slices.DeleteFunc(addrs, netip.Addr.IsLoopback) // as Debian's /etc/hosts has for the machine's name
	}
	switch {
	case len(addrs) == 0:
		return had, invalid("--advertise-addr: %s has only a loopback address here, which other machines cannot use: name an address or an interface", name)
	case slices.Contains(addrs, had):
		return had, nil
	}
	return addrs[max(0, slices.IndexFunc(addrs, func(a netip.Addr) bool { return a.Is6() == had.Is6() }))], nil
}

// AdvertisedName returns the host name that the user chose for this node; empty if there is none.
func (l *localNode) AdvertisedName() string {
	r, _ := l.current()
	return r.config().AdvertiseName
}

// answeringAddr returns the address at which a manager accepts connections. Its name may have
// addresses of both families, of which its swarm uses one. The result is manager itself if that is
// an address, or does not answer.
func answeringAddr(manager string) string {
	if IsAddress(manager) {
		return manager
	}
	conn, err := net.DialTimeout("tcp", manager, time.Second)
	if err != nil {
		return manager
	}
	defer conn.Close()
	return conn.RemoteAddr().String()
}
