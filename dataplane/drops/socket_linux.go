package drops

import (
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/proc/budget"
)

// WatchSocket is [Counters.Watch] for the packets that the kernel drops at a socket. Call stop before
// closing the socket.
func (c *Counters) WatchSocket(why Reason, socket syscall.Conn) (stop func()) {
	return c.Watch(why, func() (n uint64) {
		if raw, err := socket.SyscallConn(); err == nil {
			_ = raw.Control(func(fd uintptr) { n = OfSocket(int(fd)) }) // it fails if the socket is closed
		}
		return n
	})
}

// OfSocket returns the number of packets that the kernel has dropped at a socket, or 0 if the kernel does not report it.
func OfSocket(fd int) uint64 { return uint64(budget.SocketMemory(fd)[unix.SK_MEMINFO_DROPS]) }
