package netstack

import (
	"errors"
	"net/netip"
	"os"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/budget"
)

// A datagramSocket is a connected socket of the host, for UDP or ping.
type datagramSocket struct {
	file *os.File
	raw  syscall.RawConn
	df   atomic.Bool // datagrams leave with DF
}

// openDatagram opens a connected socket. Only net.ipv4.ping_group_range decides whether
// the user may open ping sockets.
func openDatagram(protocol uint8, to netip.AddrPort) (*datagramSocket, error) {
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
	if err := budget.Egress.AdmitFD(fd); err != nil {
		_ = unix.Close(fd)
		return nil, err
	}
	if err := unix.Connect(fd, addr); err != nil {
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
	return &datagramSocket{file: file, raw: raw}, nil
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

// pathMTU returns the MTU in bytes of an IPv4 socket's path, or 0.
func (s *datagramSocket) pathMTU() (mtu int) {
	_ = s.raw.Control(func(fd uintptr) {
		if n, err := unix.GetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_MTU); err == nil {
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

// send sends one datagram. It returns unix.EAGAIN if the socket's buffer is full, and
// os.ErrClosed after close.
func (s *datagramSocket) send(b []byte) error {
	var err error
	if closed := s.raw.Write(func(fd uintptr) bool {
		err = unix.Send(int(fd), b, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
		return true
	}); closed != nil {
		return os.ErrClosed
	}
	return err
}

// receive waits for a datagram and passes it to take, which must not keep it. It
// returns os.ErrClosed after close.
func (s *datagramSocket) receive(take func([]byte)) error {
	var err error
	if closed := s.raw.Read(func(fd uintptr) bool {
		buf := datagrams.Get().(*[maxDatagram]byte)
		defer datagrams.Put(buf)
		var n int
		n, _, err = unix.Recvfrom(int(fd), buf[:], unix.MSG_DONTWAIT)
		if errors.Is(err, unix.EAGAIN) || errors.Is(err, unix.EINTR) {
			return false
		}
		if err == nil {
			take(buf[:n])
		}
		return true
	}); closed != nil {
		return os.ErrClosed
	}
	return err
}

func (s *datagramSocket) close() { _ = s.file.Close() }
