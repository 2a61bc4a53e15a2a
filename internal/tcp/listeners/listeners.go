// Package listeners finds the sockets on which a command listens, and the addresses that reach these sockets and no other
// program's.
package listeners

import (
	"net/netip"
	"slices"
	"time"

	"github.com/ovnd/ovnd/internal/proc/proctree"
)

// Patience is how long traffic waits for a program to bind a port. The program may bind it only on demand, or never.
const Patience = 5 * time.Second

// A Socket is a listening TCP socket, or a UDP socket that is not connected.
type Socket struct {
	Protocol string // "tcp" or "udp"
	Addr     netip.AddrPort
	Own      bool // it belongs to the command
}

// Localhost has the addresses of the name localhost.
var Localhost = []netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1}), netip.IPv6Loopback()}

// Below returns this machine's sockets. Own is set for the sockets of the descendants of the process root.
func Below(root int) ([]Socket, error) {
	all, err := proctree.List()
	if err != nil {
		return nil, err
	}
	own := make(map[int]bool)
	for _, p := range proctree.Descendants(all, root) {
		own[p.PID] = true
	}
	return list(all, own)
}

// At returns the sockets that have a port.
func At(sockets []Socket, protocol string, port uint16) []Socket {
	return slices.DeleteFunc(slices.Clone(sockets), func(s Socket) bool { return s.Protocol != protocol || s.Addr.Port() != port })
}

// AnyAt reports whether a socket has one of the ports. It ignores loopback addresses other than [Localhost]: local
// resolvers listen there.
func AnyAt(sockets []Socket, protocol string, ports map[uint16]bool) bool {
	return slices.ContainsFunc(sockets, func(s Socket) bool {
		isResolver := s.Addr.Addr().IsLoopback() && !slices.Contains(Localhost, s.Addr.Addr())
		return s.Protocol == protocol && ports[s.Addr.Port()] && !isResolver
	})
}

// OwnAddrs returns the addresses at which a local client reaches only sockets with Own set, the best address first. All
// sockets must have the same port.
func OwnAddrs(sockets []Socket) (addrs []netip.Addr) {
	for _, s := range sockets {
		switch a := s.Addr.Addr(); {
		case !s.Own:
		case a == netip.IPv4Unspecified():
			addrs = append(addrs, Localhost[0])
		case a == netip.IPv6Unspecified(): // it may accept IPv4 too, and the machine may lack ::1
			addrs = append(addrs, Localhost[1], Localhost[0])
		default:
			addrs = append(addrs, a)
		}
	}
	return slices.DeleteFunc(addrs, func(a netip.Addr) bool { return !reachesOwn(sockets, a) })
}

// reachesOwn reports whether the sockets that match an address most specifically all have Own set. macOS and Windows let
// another program bind 127.0.0.1 beside a wildcard.
func reachesOwn(sockets []Socket, to netip.Addr) bool {
	bound := []netip.Addr{to, netip.IPv6Unspecified()}
	if to.Is4() {
		bound = slices.Insert(bound, 1, netip.IPv4Unspecified())
	}
	for _, a := range bound {
		if slices.ContainsFunc(sockets, func(s Socket) bool { return s.Addr.Addr() == a }) {
			return !slices.ContainsFunc(sockets, func(s Socket) bool { return s.Addr.Addr() == a && !s.Own })
		}
	}
	return false
}
