package sendq

import (
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// SocketRTT returns the kernel's estimate of a connection's round-trip time, or 0 if it has none.
func SocketRTT(conn net.Conn) (rtt time.Duration) {
	if raw := RawSocket(conn); raw != nil {
		_ = raw.Control(func(fd uintptr) {
			if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
				rtt = time.Duration(info.Rtt) * time.Microsecond
			}
		})
	}
	return rtt
}
