package wire

import (
	"net"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// If the kernel refuses UDP_SEGMENT, a path sends single datagrams, and counts each. The manager's socket
// serves both address families.
func TestWithoutGSO(t *testing.T) {
	guest, manager := newPair(t, nil)
	conn, err := net.ListenUDP("udp", nil)
	if err != nil {
		t.Fatal(err)
	}
	raw, _ := conn.SyscallConn()
	_ = raw.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_NO_CHECK, 1) })
	if err != nil {
		t.Fatal(err)
	}
	at := &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1), Port: conn.LocalAddr().(*net.UDPAddr).Port}
	manager.useUDP(t, conn, true)
	if conn, err = net.DialUDP("udp", nil, at); err != nil {
		t.Fatal(err)
	}
	guest.useUDP(t, conn, true)
	eventually.Within(patience).True(t, "both ends use UDP", func() bool { return guest.UDP() && manager.UDP() })
	go guest.Read()
	go manager.Read()
	exchange(t, guest, manager)
	if !manager.path.Load().noGSO.Active() || guest.path.Load().noGSO.Active() {
		t.Error("the fallback is not active at the manager alone")
	}
}
