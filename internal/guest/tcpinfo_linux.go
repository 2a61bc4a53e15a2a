package guest

import (
	"net"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/udp/sendq"
)

func readTCPInfo(conn net.Conn) (info tcpInfo) {
	if raw := sendq.RawSocket(conn); raw != nil {
		_ = raw.Control(func(fd uintptr) { // it fails only for a closed socket
			if k, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
				info = tcpInfo{
					rtt: time.Duration(k.Rtt) * time.Microsecond, segments: k.Data_segs_out + k.Data_segs_in,
					resent: k.Total_retrans, spurious: k.Dsack_dups, outOfOrder: k.Rcv_ooopack,
				}
			}
		})
	}
	return info
}
