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

// Follow returns a TCP connection that closes when the machine has lost its local address, and a new
// connection has a route. The kernel would keep it until a timeout.
func Follow(c net.Conn) net.Conn {
	ctx, stop := context.WithCancel(context.Background())
	go func() {
		_ = Watch(ctx, func() { // without notifications the timeouts remain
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
