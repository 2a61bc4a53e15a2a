package sessions

import (
	"net"
	"net/netip"
	"path/filepath"

	"github.com/ovnd/ovnd/internal/netutil/localsock"
)

// listenLocal listens on ADDR:PORT or at the path of a unix socket, to which only this
// user may connect.
func listenLocal(listen string) (net.Listener, error) {
	if filepath.IsAbs(listen) {
		return listenPath(listen)
	}
	ln, err := net.Listen(localsock.Family("tcp", listen), listen)
	if err != nil {
		return nil, invalid("%v: choose another address or port", err)
	}
	return ln, nil
}

// listenUDP opens a UDP socket at ADDR:PORT.
func listenUDP(listen string) (*net.UDPConn, error) {
	at, err := netip.ParseAddrPort(listen)
	if err != nil {
		return nil, invalid("%s: a UDP port is forwarded from an IP address and a port", listen)
	}
	socket, err := net.ListenUDP(localsock.Family("udp", listen), net.UDPAddrFromAddrPort(at))
	if err != nil {
		return nil, invalid("%v: choose another address or port", err)
	}
	return socket, nil
}
