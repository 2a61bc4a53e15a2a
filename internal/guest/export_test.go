package guest

import (
	"net"
	"time"
)

// A SimulatedConn has the counters of a kernel's TCP.
type SimulatedConn interface {
	TCPInfo() (rtt time.Duration, segments, resent, outOfOrder uint32)
}

// Direct makes a connection count as one without a proxy.
func Direct(conn net.Conn) net.Conn { return directConn{conn} }

func init() {
	tcpInfoOf = func(conn net.Conn) (info tcpInfo) {
		if direct, ok := conn.(directConn); ok {
			conn = direct.Conn
		}
		if c, ok := conn.(SimulatedConn); ok {
			info.rtt, info.segments, info.resent, info.outOfOrder = c.TCPInfo()
			return info
		}
		return readTCPInfo(conn)
	}
}
