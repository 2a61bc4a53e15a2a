package netstack

import (
	"cmp"
	"net/netip"
	"os"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/netutil/clientaddr"
	"github.com/ovnd/ovnd/internal/util/budget"
)

// A datagramSocket is a connected socket of the host, for UDP or ping.
type datagramSocket struct {
	*os.File
	raw syscall.RawConn
	df  atomic.Bool  // datagrams leave with DF
	ttl atomic.Int32 // of the last packet, if that was a probe: see egress_trace.go
}

// openDatagram opens a connected socket. Only net.ipv4.ping_group_range decides whether
// the user may open ping sockets.
func openDatagram(protocol uint8, from *clientaddr.Source, to netip.AddrPort) (*datagramSocket, error) {
	family := unix.AF_INET6
	var addr unix.Sockaddr = &unix.SockaddrInet6{Port: int(to.Port()), Addr: to.Addr().As16()}
	if a := to.Addr().Unmap(); a.Is4() {
		family = unix.AF_INET
		addr = &unix.SockaddrInet4{Port: int(to.Port()), Addr: a.As4()}
	}
	fd, err := unix.Socket(family, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, int(protocol))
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
	file := os.NewFile(uintptr(fd), protocolName(protocol))
	raw, err := file.SyscallConn()
	if err != nil {
		_ = file.Close()
		return nil, err
	}
	setDF(raw, false)
	return &datagramSocket{File: file, raw: raw}, nil
}

// setDF chooses whether a socket sends IPv4 with DF. Linux's default is in between: it loses the first
// datagram that is too big for a router, and fragments the later ones.
func setDF(socket syscall.RawConn, df bool) {
	mode := unix.IP_PMTUDISC_DONT
	if df {
		mode = unix.IP_PMTUDISC_DO
	}
	// These calls fail for a closed socket, and for some of IPv6.
	_ = socket.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, mode) })
}

// pathMTU returns the MTU in bytes of the socket's path, or 0.
func (s *datagramSocket) pathMTU(is6 bool) (mtu int) {
	level, option := unix.IPPROTO_IP, unix.IP_MTU
	if is6 {
		level, option = unix.IPPROTO_IPV6, unix.IPV6_MTU
	}
	_ = s.raw.Control(func(fd uintptr) {
		if n, err := unix.GetsockoptInt(int(fd), level, option); err == nil {
			mtu = n
		}
	})
	return mtu
}

func protocolName(protocol uint8) string {
	if protocol == encap.ProtocolUDP {
		return "udp"
	}
	return "ping"
}

// Write sends one datagram without waiting. It returns unix.EAGAIN if the socket's buffer is full,
// and os.ErrClosed after Close.
func (s *datagramSocket) Write(b []byte) (n int, err error) {
	if closed := s.raw.Write(func(fd uintptr) bool {
		err = unix.Send(int(fd), b, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
		return true
	}); closed != nil {
		return 0, os.ErrClosed
	}
	if err != nil {
		return 0, err
	}
	return len(b), nil
}
