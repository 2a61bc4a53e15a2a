package netstack

import (
	"net"
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"
)

// Connections of ListenTCP inherit that silent peers are probed.
func TestListenTCP(t *testing.T) {
	l, err := ListenTCP("tcp4", netip.AddrPortFrom(loopback, 0))
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	client, err := net.Dial("tcp4", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	c, err := l.AcceptTCP()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	raw, err := c.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	err = raw.Control(func(fd uintptr) {
		on, onErr := unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_KEEPALIVE)
		idle, idleErr := unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_KEEPIDLE)
		if want := int(keepAliveIdle.Seconds()); on != 1 || idle != want || onErr != nil || idleErr != nil {
			t.Errorf("probed: %d, after %d s (%v, %v), want 1 and %d", on, idle, onErr, idleErr, want)
		}
	})
	if err != nil {
		t.Fatal(err)
	}
}
