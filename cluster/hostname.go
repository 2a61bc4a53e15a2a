package cluster

import (
	"context"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"time"
)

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
