//go:build linux || darwin

package wire

import (
	"net"
	"testing"

	"golang.org/x/sys/unix"
)

func TestKernelKeepsLittleUnsent(t *testing.T) {
	guest, _ := newPair(t, nil)
	raw, err := guest.cfg.Conn.NetConn().(*net.TCPConn).SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	var got int
	_ = raw.Control(func(fd uintptr) { got, err = unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT) })
	if got != maxUnsent {
		t.Errorf("TCP_NOTSENT_LOWAT is %d, %v", got, err)
	}
}
