//go:build unix

package sessions

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/host/localsock"
)

// listenPath listens on a unix socket to which only this user may connect.
func listenPath(listen string) (net.Listener, error) {
	inUse, err := localsock.RemoveStale(listen)
	if inUse != nil {
		_ = inUse.Close() // nothing was written
		err = fmt.Errorf("%s: another program listens there", listen)
	}
	if err != nil {
		return nil, invalid("%v: choose another path", err)
	}
	socket, err := newStreamSocket(unix.AF_UNIX)
	if err != nil {
		return nil, err
	}
	defer socket.Close() // the listener has a duplicate
	if err := unix.Bind(int(socket.Fd()), &unix.SockaddrUnix{Name: listen}); err != nil {
		return nil, invalid("bind %s: %v: choose another path", listen, err)
	}
	ln, err := listenPrivately(socket, listen)
	if err != nil {
		return nil, errors.Join(err, os.Remove(listen))
	}
	return ln, nil
}

// listenPrivately sets the mode of a bound socket's file, and only then listens. bind derives the mode from the umask, and
// macOS has no fchmod for sockets.
func listenPrivately(socket *os.File, path string) (net.Listener, error) {
	if err := os.Chmod(path, 0o600); err != nil {
		return nil, err
	}
	if err := unix.Listen(int(socket.Fd()), unix.SOMAXCONN); err != nil {
		return nil, os.NewSyscallError("listen", err)
	}
	ln, err := net.FileListener(socket)
	if err != nil {
		return nil, err
	}
	ln.(*net.UnixListener).SetUnlinkOnClose(true)
	return ln, nil
}

// newStreamSocket returns a socket that no child process inherits. macOS has no SOCK_CLOEXEC.
func newStreamSocket(family int) (*os.File, error) {
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	fd, err := unix.Socket(family, unix.SOCK_STREAM, 0)
	if err != nil {
		return nil, os.NewSyscallError("socket", err)
	}
	unix.CloseOnExec(fd)
	return os.NewFile(uintptr(fd), "socket"), nil
}

// wouldHide reports whether a socket on at would take the clients of a socket on all addresses. Only BSD
// allows that, and only with SO_REUSEADDR, which Go sets for TCP.
func wouldHide(udp bool, at netip.AddrPort) bool {
	return runtime.GOOS != "linux" && !udp && wildcardTaken(at)
}

// wildcardTaken reports whether a TCP socket has the port of at on all addresses of its family. The probe
// only binds: a listener would make macOS's firewall ask the user.
func wildcardTaken(at netip.AddrPort) bool {
	family, wildcard := unix.AF_INET, unix.Sockaddr(&unix.SockaddrInet4{Port: int(at.Port())})
	if at.Addr().Is6() {
		family, wildcard = unix.AF_INET6, &unix.SockaddrInet6{Port: int(at.Port())}
	}
	probe, err := newStreamSocket(family)
	if err != nil {
		return false // the caller's socket fails too
	}
	defer probe.Close()
	fd := int(probe.Fd())
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1)  // connections in TIME_WAIT do not count
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_V6ONLY, 1) // it fails for IPv4
	return errors.Is(unix.Bind(fd, wildcard), unix.EADDRINUSE)
}
