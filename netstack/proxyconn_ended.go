package netstack

import (
	"time"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/ovnd/ovnd/internal/proc/budget"
)

// lastDataTime is how long a connection outlives its task if that has sent all its data. A slow client may still have
// megabytes to read from this node's buffers.
const lastDataTime = time.Minute

// serverHasEnded reports whether the server's FIN has arrived. c is a connection to a server, or a [carrier].
func serverHasEnded(c any) bool {
	switch c := c.(type) {
	case *proxyConn:
		return serverHasEnded(c.far)
	case *stackPair:
		return hasFIN(c.up.to.ep.State())
	case *stackConn:
		return hasFIN(c.ep.State())
	case budget.LazyTCPSocket:
		return socketHasFIN(c)
	}
	return false
}

func hasFIN(state uint32) bool {
	switch tcp.EndpointState(state) {
	case tcp.StateCloseWait, tcp.StateLastAck, tcp.StateClosing, tcp.StateTimeWait, tcp.StateClose:
		return true
	default:
		return false
	}
}

func socketHasFIN(c budget.LazyTCPSocket) (ended bool) {
	raw, _ := c.SyscallConn() // fails only for a nil connection
	_ = raw.Control(func(fd uintptr) {
		events := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}
		_, _ = unix.Poll(events, 0) // after an error there are no events
		ended = events[0].Revents&(unix.POLLRDHUP|unix.POLLERR) == unix.POLLRDHUP
	})
	return ended
}
