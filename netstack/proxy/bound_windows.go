package proxy

import "net/netip"

// A BoundSocket is a listening TCP socket or a UDP socket, with its process.
type BoundSocket struct {
	Addr netip.AddrPort
	PID  int
}

// BoundSockets lists the machine's listening TCP sockets, or its UDP sockets.
func BoundSockets(udp bool) (bound []BoundSocket, err error) {
	table, err := listSockets(udp)
	for _, s := range table {
		if udp || s.remote.Addr().IsUnspecified() {
			bound = append(bound, BoundSocket{s.local, int(s.owner)})
		}
	}
	return bound, err
}
