package liveness

import (
	"net"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/udp/sendq"
)

const (
	// timeoutInRTOs is the timeout in units of TCP's retransmission timeout before any backoff: time for three
	// retransmissions, as [Timeout] is on a line of 300 ms.
	timeoutInRTOs = 8
	// maxTimeout limits the timeout on a slow line.
	maxTimeout = 30 * time.Second
	// adaptInterval is the least time between two looks at a connection's round trip.
	adaptInterval = 500 * time.Millisecond
)

// Adapt returns a connection whose writes make its timeout follow the round-trip time, from [Timeout] up to 30 s. Behind
// a queue of seconds, one lost segment would otherwise end the connection, and a new one needs several round trips.
// It returns conn itself if that has no socket.
func Adapt(conn net.Conn) net.Conn {
	raw := sendq.RawSocket(conn)
	if raw == nil {
		return conn
	}
	return &adaptiveConn{Conn: conn, raw: raw, opened: time.Now()}
}

type adaptiveConn struct {
	net.Conn
	raw    syscall.RawConn
	opened time.Time
	next   atomic.Int64 // the age of the connection at which the next look is due
}

// NetConn returns the wrapped connection.
func (c *adaptiveConn) NetConn() net.Conn { return c.Conn }

// Write implements [net.Conn].
func (c *adaptiveConn) Write(b []byte) (int, error) {
	if age := time.Since(c.opened); int64(age) >= c.next.Load() {
		c.next.Store(int64(age + adaptInterval))
		_ = c.raw.Control(adaptTimeout) // the write reports a closed socket
	}
	return c.Conn.Write(b)
}

func adaptTimeout(fd uintptr) {
	info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil {
		return
	}
	rto := time.Duration(info.Rtt+4*info.Rttvar) * time.Microsecond          // RFC 6298. info.Rto grows during an outage too
	_ = setUserTimeout(fd, min(max(timeoutInRTOs*rto, Timeout), maxTimeout)) // TCP_INFO shows that the socket is TCP's
}
