package clientaddr

import (
	"net/netip"
	"os"

	"golang.org/x/sys/unix"
)

const canBind = true

func bind(fd int, from netip.Addr) error {
	// With this option the kernel chooses the port at connect, so ports do not run out sooner than without a bind.
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_BIND_ADDRESS_NO_PORT, 1)
	var addr unix.Sockaddr = &unix.SockaddrInet6{Addr: from.As16()}
	if from.Is4() {
		addr = &unix.SockaddrInet4{Addr: from.As4()}
	}
	return os.NewSyscallError("bind", unix.Bind(fd, addr))
}
