package netmon

import (
	"errors"
	"net"
	"net/netip"

	"golang.org/x/sys/unix"
)

// AddrTowards returns the local address of packets to dst (host:port). It connects a UDP socket, which
// consults the routing table and sends nothing.
func AddrTowards(dst string) (netip.Addr, error) {
	conn, err := net.Dial("udp", dst)
	if err != nil {
		return netip.Addr{}, err
	}
	defer conn.Close()
	return conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap().WithZone(""), nil
}

// HasRoute reports whether the machine may reach an address. It is false only if the routing table has no route to it.
func HasRoute(to netip.Addr) bool {
	const anyPort = 9
	_, err := AddrTowards(netip.AddrPortFrom(to, anyPort).String())
	return !errors.Is(err, unix.ENETUNREACH) && !errors.Is(err, unix.EHOSTUNREACH) && !errors.Is(err, unix.EADDRNOTAVAIL)
}

// DefaultAddr returns the machine's address on its default route, or 127.0.0.1 if it has none.
func DefaultAddr() netip.Addr {
	// TEST-NET-1 (RFC 5737) and the documentation prefix of RFC 3849 are never assigned, so the
	// default route leads to them.
	for _, dst := range []string{"192.0.2.1:9", "[2001:db8::1]:9"} {
		if addr, err := AddrTowards(dst); err == nil && !addr.IsUnspecified() {
			return addr
		}
	}
	return netip.AddrFrom4([4]byte{127, 0, 0, 1})
}
