package sessions

import (
	"net"
	"net/netip"

	"github.com/ovnd/ovnd/internal/tcp/listeners"
)

func listenPath(listen string) (net.Listener, error) {
	return nil, invalid("%s: unix sockets are not supported on Windows: choose a port", listen)
}

// wouldHide reports whether a socket on at would take the clients of a socket on all addresses. It reads
// the system's list, because a probe on all addresses makes the firewall ask the user.
func wouldHide(udp bool, at netip.AddrPort) bool { return listeners.HasWildcard(udp, at) }
