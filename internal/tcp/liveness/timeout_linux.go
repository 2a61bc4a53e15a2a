package liveness

import (
	"time"

	"golang.org/x/sys/unix"
)

// setUserTimeout sets TCP's user timeout (RFC 9293, section 3.10.8).
func setUserTimeout(fd uintptr, d time.Duration) error {
	return unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(d.Milliseconds()))
}
