//go:build !linux

package proxy

import (
	"context"
	"net"

	"github.com/ovnd/ovnd/internal/tcp/listeners"
	"github.com/ovnd/ovnd/internal/tcp/serving"
)

// dialFor dials on behalf of a client. These systems cannot cheaply tell a client that has gone from one
// that has only finished sending, so only the dialer's timeout ends the attempt.
func dialFor(ctx context.Context, _ net.Conn, dial func(context.Context) (net.Conn, error)) (net.Conn, error) {
	return dial(ctx)
}

// A clientUser is the user who runs a SOCKS client on this machine. Only this process's user can be
// identified.
type clientUser struct{}

func userOf(c net.Conn, _ net.Addr) (u clientUser, ok bool) {
	return u, isOwnSocket(c.LocalAddr(), c.RemoteAddr())
}

// owns reports whether the user has the UDP socket at remote.
func (clientUser) owns(local, remote net.Addr) bool { return isOwnSocket(local, remote) }

// isOwnSocket reports whether this user has the socket of this machine at remote that is connected to
// local, or for UDP may send there. If the system hides its sockets, admitsUnlisted decides.
func isOwnSocket(local, remote net.Addr) bool {
	_, udp := local.(*net.UDPAddr)
	table, err := listeners.SocketTable(udp)
	if err == nil && listeners.OwnedBy(table, udp, serving.AddrPort(local), serving.AddrPort(remote), isThisUser) {
		return true
	}
	return serving.AddrPort(remote).Addr().IsLoopback() && admitsUnlisted()
}
