package sessions

import (
	"errors"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/udp/datagram"
)

// isBound reports whether a program listens on an address. It tries to bind the address, and so cannot tell
// for a port that needs privileges.
func isBound(protocol string, at netip.AddrPort) bool {
	family, addr := datagram.Sockaddr(at)
	kind := unix.SOCK_DGRAM
	if protocol == "tcp" {
		kind = unix.SOCK_STREAM
	}
	fd, err := unix.Socket(family, kind|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer func() { _ = unix.Close(fd) }()
	if protocol == "tcp" { // so that only a listener makes the bind fail, and this socket blocks no server's bind
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1)
	}
	return errors.Is(unix.Bind(fd, addr), unix.EADDRINUSE)
}
