package netmon

import (
	"context"
	"errors"
	"net"
	"net/netip"

	"golang.org/x/sys/unix"
)

// IsLocal reports whether a socket of this machine can bind an address.
func IsLocal(a netip.Addr) bool {
	if a.IsUnspecified() {
		return true
	}
	conn, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(a, 0)))
	if err != nil {
		return !errors.Is(err, unix.EADDRNOTAVAIL)
	}
	_ = conn.Close() // nothing was written
	return true
}

// Follow wraps a TCP connection so that it closes once the machine has lost the connection's local address, and has a
// route for a new connection. The kernel would keep the dead connection until a timeout.
func Follow(c net.Conn) net.Conn {
	ctx, stop := context.WithCancel(context.Background())
	go func() {
		_ = Watch(ctx, Now(), func() { // if Watch fails, a timeout still ends the connection
			local := c.LocalAddr().(*net.TCPAddr).AddrPort().Addr().Unmap()
			if _, err := AddrTowards(c.RemoteAddr().String()); err == nil && !IsLocal(local) {
				stop()
				_ = c.Close()
			}
		})
	}()
	return followed{c, stop}
}

type followed struct {
	net.Conn
	stop context.CancelFunc
}

// Close implements [net.Conn].
func (c followed) Close() error {
	c.stop()
	return c.Conn.Close()
}
