package netstack

import (
	"cmp"
	"net/netip"
	"os"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/internal/udp/datagram"
)

// A datagramSocket is a connected socket of the host, for UDP or ping.
type datagramSocket struct {
	*datagram.Conn
	df  atomic.Bool  // datagrams leave with DF
	ttl atomic.Int32 // of the last packet, if that was a probe: see egress_trace.go
}

// openDatagram opens a connected socket. Only net.ipv4.ping_group_range decides whether
// the user may open ping sockets.
func openDatagram(protocol uint8, from *clientaddr.Source, to netip.AddrPort) (*datagramSocket, error) {
	family, addr := datagram.Sockaddr(to)
	fd, err := unix.Socket(family, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, int(protocol))
	if err != nil {
		return nil, os.NewSyscallError("socket", err)
	}
	if err := cmp.Or(budget.Egress.AdmitFD(fd), from.Bind(fd, to.Addr())); err != nil {
		_ = unix.Close(fd)
		return nil, err
	}
	if err = unix.Connect(fd, addr); noSource6(fd, to, err) {
		err = unix.ENETUNREACH
	}
	if err != nil {
		_ = unix.Close(fd)
		return nil, os.NewSyscallError("connect", err)
	}
	s := &datagramSocket{Conn: datagram.NewConn(fd, to, protocol == encap.ProtocolUDP)}
	s.SetDF(false)
	return s, nil
}

// pathMTU returns the MTU in bytes of the socket's path, or 0.
func (s *datagramSocket) pathMTU(is6 bool) (mtu int) {
	level, option := unix.IPPROTO_IP, unix.IP_MTU
	if is6 {
		level, option = unix.IPPROTO_IPV6, unix.IPV6_MTU
	}
	s.Control(func(fd int) {
		if n, err := unix.GetsockoptInt(fd, level, option); err == nil {
			mtu = n
		}
	})
	return mtu
}
