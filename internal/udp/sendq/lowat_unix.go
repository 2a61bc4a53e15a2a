//go:build linux || darwin

package sendq

import (
	"net"
	"runtime"

	"golang.org/x/sys/unix"
)

// maxUnsent is how many bytes the kernel keeps beyond those in flight.
const maxUnsent = 16 << 10

// LimitUnsent makes packets wait in the [Queue], where CoDel sees their delay, instead of in the kernel's send buffer.
// Without this call the queue still works, but the delay under load is higher.
func LimitUnsent(conn net.Conn) {
	if raw := RawSocket(conn); raw != nil {
		_ = raw.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, maxUnsent) })
	}
}

// WaitUnsent makes the limit of [LimitUnsent] hold on macOS, whose kernel applies the limit to poll but not to
// write. Call it after each write. It returns at the write deadline at the latest, and when conn is closed.
func WaitUnsent(conn net.Conn) {
	if runtime.GOOS == "darwin" {
		waitWritable(conn)
	}
}

func waitWritable(conn net.Conn) {
	raw := RawSocket(conn)
	if raw == nil {
		return
	}
	// The next write reports a failed connection.
	_ = raw.Write(func(fd uintptr) (done bool) {
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLOUT}}, 0)
		return n > 0 || err != nil
	})
}
