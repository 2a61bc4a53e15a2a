package bench

import (
	"cmp"
	"math"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/lab"
)

// startChild starts a child with the run's limit for socket buffers, unless the child only makes traffic.
func (p *plane) startChild(h *lab.Host, spec childSpec, files ...*os.File) (*child, error) {
	if isTraffic := spec.Source != nil || spec.Transfer != nil || spec.Trials != nil; !isTraffic || spec.Library != nil {
		spec.SocketBuffer = p.setup.buffer
	}
	return startChild(h, spec, files...)
}

// limitBuffers gives this process's UDP and packet sockets the buffers that they would have if net.core.rmem_max and
// wmem_max were limit. It does nothing for 0.
func limitBuffers(limit int) {
	entries, _ := os.ReadDir("/proc/self/fd") // the lab has mounted it
	for _, e := range entries {
		fd, _ := strconv.Atoi(e.Name())
		if kind, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE); limit == 0 || err != nil || kind == unix.SOCK_STREAM {
			continue
		}
		for _, option := range []int{unix.SO_RCVBUF, unix.SO_SNDBUF} {
			if doubled, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, option); doubled > 2*limit {
				_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, option, limit) // it accepts any size
			}
		}
	}
}

// largestBuffers returns the bytes that a socket can get for receiving and sending, with the limit of limitBuffers.
func largestBuffers(limit int) (receive, send int) {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, 0
	}
	defer func() { _ = unix.Close(fd) }()
	try := func(option int) int {
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, option, cmp.Or(limit, math.MaxInt32)) // it accepts any size
		doubled, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, option)
		return doubled / 2
	}
	return try(unix.SO_RCVBUF), try(unix.SO_SNDBUF)
}
