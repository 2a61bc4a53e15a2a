package netstack

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// A hostEnd is a TCP connection of the kernel: a [net.TCPConn] or a [hostSocket].
type hostEnd interface {
	net.Conn
	budget.LazyTCPSocket
	CloseWrite() error
}

var (
	_ hostEnd = (*net.TCPConn)(nil)
	_ hostEnd = (*hostSocket)(nil)
)

// A hostSocket is a TCP socket of the kernel. Opening one takes a third of the system
// calls of a [net.Dialer], which sets options that short connections do not need.
type hostSocket struct {
	raw lazyFile
	to  netip.AddrPort
}

// dialHost begins to connect from the machine, like [startConnect]. The socket is abortive: see [splice.SetAbortive].
func dialHost(from *clientaddr.Source, to netip.AddrPort) (*hostSocket, error) {
	family := unix.AF_INET
	if to.Addr().Is6() {
		family = unix.AF_INET6
	}
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, unix.IPPROTO_TCP)
	if err != nil {
		return nil, os.NewSyscallError("socket", err)
	}
	if err := cmp.Or(budget.Egress.AdmitFD(fd), from.Bind(fd, to.Addr())); err != nil {
		_ = unix.Close(fd)
		return nil, err
	}
	if err := unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1); err != nil {
		_ = unix.Close(fd)
		return nil, os.NewSyscallError("setsockopt", err)
	}
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1) // so that its port can still be published
	_ = setLinger(fd, 0)                                              // before the server can accept it
	return startConnect(fd, to)
}

// setHostKeepAlive is [stacklink.SetKeepAlive] for a socket of the kernel.
func setHostKeepAlive(c hostEnd, idle time.Duration) {
	raw, _ := c.SyscallConn()                                   // fails only for a nil connection
	_ = raw.Control(func(fd uintptr) { probeSilent(fd, idle) }) // fails only for a closed socket
}

// probeSilent turns on keepalives for a TCP socket after it was silent for idle.
func probeSilent(fd uintptr, idle time.Duration) {
	// These calls fail only for values out of range.
	seconds := int(idle / time.Second)
	_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_KEEPIDLE, seconds)
	_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_KEEPINTVL, seconds/4)
	_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_KEEPCNT, stacklink.KeepAliveProbes)
	_ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_KEEPALIVE, 1)
}

// errConnecting means that the far end has not answered yet.
var errConnecting = unix.EALREADY

// startConnect begins to connect fd, a non-blocking socket that it takes over. err is
// nil if the connection is already open, as with a far end on this machine, and
// errConnecting if the caller must call wait.
func startConnect(fd int, to netip.AddrPort) (s *hostSocket, err error) {
	if err = rawConnect(fd, to); errors.Is(err, unix.EINPROGRESS) {
		err = connected(fd, to) // a second connect returns the result
	}
	if err != nil && noSource6(fd, to, err) {
		err = unix.ENETUNREACH
	}
	if err != nil && !errors.Is(err, errConnecting) {
		_ = unix.Close(fd)
		return nil, os.NewSyscallError("connect", err)
	}
	return &hostSocket{raw: lazyFile{fd: fd}, to: to}, err
}

// connected returns nil if fd is connected, errConnecting if it is still connecting,
// and otherwise the error of the connection.
func connected(fd int, to netip.AddrPort) error {
	for {
		switch err := rawConnect(fd, to); {
		case errors.Is(err, unix.EISCONN):
			return nil
		case errors.Is(err, unix.EINTR):
		default:
			return err
		}
	}
}

// wait waits until the far end has answered. If it returns an error, such as
// [syscall.ETIMEDOUT], it has closed the socket.
func (s *hostSocket) wait(ctx context.Context, timeout time.Duration) error {
	err := s.SetWriteDeadline(time.Now().Add(timeout))
	if err == nil {
		stop := context.AfterFunc(ctx, func() { _ = s.SetWriteDeadline(time.Unix(1, 0)) })
		var result error
		err = s.raw.Write(func(fd uintptr) bool {
			result = connected(int(fd), s.to)
			return !errors.Is(result, errConnecting)
		})
		if err == nil {
			err = os.NewSyscallError("connect", result)
		}
		if stop() && err == nil { // ctx can no longer set a deadline
			err = s.SetWriteDeadline(time.Time{})
		}
	}
	switch {
	case err == nil && ctx.Err() == nil:
		return nil
	case ctx.Err() != nil && !errors.Is(ctx.Err(), context.DeadlineExceeded):
		err = ctx.Err()
	case ctx.Err() != nil, errors.Is(err, os.ErrDeadlineExceeded):
		err = syscall.ETIMEDOUT
	}
	_ = s.Close()
	return err
}

// takeSocket moves the socket of c out of Go's poller, and closes c. After an error c is unchanged.
func takeSocket(c *net.TCPConn) (*hostSocket, error) {
	fd, err := duplicate(c)
	if err != nil {
		return nil, err
	}
	_ = c.Close() // the duplicate keeps the connection open
	return &hostSocket{raw: lazyFile{fd: fd}, to: c.RemoteAddr().(*net.TCPAddr).AddrPort()}, nil
}

// self implements socketEnd.
func (s *hostSocket) self() *hostSocket { return s }

// SyscallConn implements hostEnd.
func (s *hostSocket) SyscallConn() (syscall.RawConn, error) { return &s.raw, nil }

// Read implements [net.Conn].
func (s *hostSocket) Read(b []byte) (int, error) {
	file, _, err := s.raw.polled()
	if err != nil {
		return 0, err
	}
	return file.Read(b)
}

// Write implements [net.Conn].
func (s *hostSocket) Write(b []byte) (int, error) {
	file, _, err := s.raw.polled()
	if err != nil {
		return 0, err
	}
	return file.Write(b)
}

// SetDeadline implements [net.Conn].
func (s *hostSocket) SetDeadline(t time.Time) error {
	return s.raw.setDeadline((*os.File).SetDeadline, t)
}

// SetReadDeadline implements [net.Conn].
func (s *hostSocket) SetReadDeadline(t time.Time) error {
	return s.raw.setDeadline((*os.File).SetReadDeadline, t)
}

// SetWriteDeadline implements [net.Conn].
func (s *hostSocket) SetWriteDeadline(t time.Time) error {
	return s.raw.setDeadline((*os.File).SetWriteDeadline, t)
}

// Close implements [net.Conn].
func (s *hostSocket) Close() error { return s.raw.close() }

// CloseWrite closes the connection for writing (half-close).
func (s *hostSocket) CloseWrite() error {
	var err error
	if closed := s.raw.Control(func(fd uintptr) { err = unix.Shutdown(int(fd), unix.SHUT_WR) }); closed != nil {
		return closed
	}
	return os.NewSyscallError("shutdown", err)
}

// SetLinger implements hostEnd: with 0, Close resets the connection. With other values it does not, and never blocks.
func (s *hostSocket) SetLinger(seconds int) error {
	var err error
	if closed := s.raw.Control(func(fd uintptr) { err = setLinger(int(fd), seconds) }); closed != nil {
		return closed
	}
	return err
}

func setLinger(fd, seconds int) error {
	var linger unix.Linger
	if seconds == 0 {
		linger.Onoff = 1
	}
	return os.NewSyscallError("setsockopt", unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &linger))
}

// RemoteAddr implements [net.Conn].
func (s *hostSocket) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(s.to) }

// LocalAddr implements [net.Conn].
func (s *hostSocket) LocalAddr() net.Addr {
	a := &net.TCPAddr{}
	_ = s.raw.Control(func(fd uintptr) {
		switch sa, _ := unix.Getsockname(int(fd)); sa := sa.(type) {
		case *unix.SockaddrInet4:
			a.IP, a.Port = sa.Addr[:], sa.Port
		case *unix.SockaddrInet6:
			a.IP, a.Port = sa.Addr[:], sa.Port
		}
	})
	return a
}
